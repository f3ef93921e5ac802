//! Makes the URLs in pages and redirects relative, so that the console works under any path prefix of a reverse proxy.
//!
//! Pages write their URLs from the root, because they do not know the path that they are served at. Templates escape
//! quotes, so user-supplied text can never look like one of the attributes that are rewritten here.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Middleware that rewrites the `Location` header and HTML bodies.
pub async fn make_urls_relative(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let (mut parts, body) = next.run(request).await.into_parts();
    if let Some(location) = parts.headers.get_mut(header::LOCATION) {
        let from_root = location.to_str().ok().and_then(|url| url.strip_prefix('/'));
        let relative = from_root.map(|url| format!("{}{url}", root(uri.path())));
        if let Some(relative) = relative.and_then(|url| HeaderValue::try_from(url).ok()) {
            *location = relative;
        }
    }
    let content_type = parts.headers.get(header::CONTENT_TYPE);
    if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/html")) {
        return Response::from_parts(parts, body);
    }
    // The page is already in memory as a whole.
    let Ok(page) = to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    let page = rewrite(&String::from_utf8_lossy(&page), &root(uri.path()));
    Response::from_parts(parts, Body::from(page))
}

/// Returns the relative URL of the root, as seen from `path`.
fn root(path: &str) -> String {
    match path.matches('/').count() {
        0 | 1 => "./".to_owned(),
        slashes => "../".repeat(slashes - 1),
    }
}

fn rewrite(page: &str, root: &str) -> String {
    let mut rewritten = String::with_capacity(page.len());
    for piece in page.split_inclusive("=\"/") {
        let starts_url = [" href=\"/", " src=\"/", " action=\"/"]
            .iter()
            .any(|start| piece.ends_with(*start));
        match starts_url {
            true => rewritten.extend([&piece[..piece.len() - 1], root]),
            false => rewritten.push_str(piece),
        }
    }
    rewritten
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn urls_become_relative_and_text_is_unchanged() {
        let typed = "/a href=\"/b\"";
        let page = |link: &str| {
            let page = html! { a href=(link) { (typed) } input value=(typed); a href="https://g/d" {} };
            page.into_string()
        };
        for (path, link) in [
            ("/", "./x"),
            ("/console", "./x"),
            ("/console/", "../x"),
            ("/console/a/b", "../../x"),
        ] {
            assert_eq!(rewrite(&page("/x"), &root(path)), page(link));
        }
    }
}
