//! Defines what a form of the console implements.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_access::AccessDenied;
use flotilla_access::permissions::PermissionCheck;
use flotilla_cluster_view::Broker;
use flotilla_http::admission::Principal;
use flotilla_http::problem::Problem;
use futures_util::future::BoxFuture;
use maud::{Html, html};
use serde::de::DeserializeOwned;

/// Form values by field name.
pub type FormFields = BTreeMap<String, String>;

/// An operation that is performed through a form. Its fields hold the raw text that the user entered.
pub trait FormAction: Default + DeserializeOwned + Send + Sync + 'static {
    /// URL path of the form.
    const PATH: &'static str;
    /// URL path of the navigation section that the form belongs to.
    const AREA: &'static str;
    /// The page title, which also labels the confirmation button.
    const TITLE: &'static str;
    /// Name of a field that is filled in on the confirmation page. Its value is never echoed.
    const CONFIRMATION_FIELD: &'static str = "";

    /// Renders the fields with their current values.
    fn fields(&self, broker: &Broker) -> Html;

    /// Renders the field [`Self::CONFIRMATION_FIELD`].
    fn confirmation_field(&self) -> Html {
        html! {}
    }

    /// Checks the permissions that the action requires.
    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied>;

    /// Describes the effect of the action without applying it.
    fn preview(
        &self,
        broker: &Arc<Broker>,
        principal: &Principal,
    ) -> impl Future<Output = Result<Preview, Problem>> + Send;

    /// Returns the state that the preview depends on. If it differs on confirmation, the action is rejected.
    fn precondition(&self, _: &Arc<Broker>) -> impl Future<Output = Result<String, Problem>> + Send {
        async { Ok(String::new()) }
    }

    /// Applies the action and returns the URL of the page that shows the result.
    fn execute(
        self,
        broker: &Arc<Broker>,
        principal: &Principal,
    ) -> impl Future<Output = Result<String, Problem>> + Send;
}

/// The effect that an action will have.
pub struct Preview {
    /// A summary of one or two sentences.
    pub summary: Html,
    /// Details, shown below the buttons.
    pub details: Html,
}

impl Preview {
    /// Creates a preview without details.
    pub fn new(summary: Html) -> Self {
        Self {
            summary,
            details: html! {},
        }
    }
}

/// A [`FormAction`] without its type, so that the handling of a submission is compiled once and not for every form.
pub trait AnyAction: Send + Sync {
    fn fields(&self, broker: &Broker) -> Html;
    fn confirmation_field(&self) -> Html;
    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied>;
    fn preview<'a>(&'a self, broker: &'a Arc<Broker>, principal: &'a Principal) -> Pending<'a, Preview>;
    fn precondition<'a>(&'a self, broker: &'a Arc<Broker>) -> Pending<'a, String>;
    fn execute<'a>(self: Box<Self>, broker: &'a Arc<Broker>, principal: &'a Principal) -> Pending<'a, String>;
}

pub type Pending<'a, T> = BoxFuture<'a, Result<T, Problem>>;

impl<A: FormAction> AnyAction for A {
    fn fields(&self, broker: &Broker) -> Html {
        FormAction::fields(self, broker)
    }

    fn confirmation_field(&self) -> Html {
        FormAction::confirmation_field(self)
    }

    fn authorize(&self, may: &mut PermissionCheck<'_>) -> Result<(), AccessDenied> {
        FormAction::authorize(self, may)
    }

    fn preview<'a>(&'a self, broker: &'a Arc<Broker>, principal: &'a Principal) -> Pending<'a, Preview> {
        Box::pin(FormAction::preview(self, broker, principal))
    }

    fn precondition<'a>(&'a self, broker: &'a Arc<Broker>) -> Pending<'a, String> {
        Box::pin(FormAction::precondition(self, broker))
    }

    fn execute<'a>(self: Box<Self>, broker: &'a Arc<Broker>, principal: &'a Principal) -> Pending<'a, String> {
        Box::pin(FormAction::execute(*self, broker, principal))
    }
}

/// The constants of a [`FormAction`], and its constructor.
#[derive(Clone, Copy)]
pub struct FormRoute {
    pub path: &'static str,
    pub area: &'static str,
    pub title: &'static str,
    pub confirmation_field: &'static str,
    pub parse: fn(FormFields) -> Result<Box<dyn AnyAction>, Problem>,
    #[cfg(test)]
    pub needs: fn(&mut PermissionCheck<'_>) -> Result<(), AccessDenied>,
}

impl FormRoute {
    pub const fn of<A: FormAction>() -> Self {
        Self {
            path: A::PATH,
            area: A::AREA,
            title: A::TITLE,
            confirmation_field: A::CONFIRMATION_FIELD,
            parse: |fields| Ok(Box::new(parse_fields::<A>(fields)?)),
            #[cfg(test)]
            needs: |may| FormAction::authorize(&A::default(), may),
        }
    }
}

fn parse_fields<A: FormAction>(fields: FormFields) -> Result<A, Problem> {
    let fields = fields.into_iter().map(|(name, value)| (name, value.into()));
    serde_json::from_value(serde_json::Value::Object(fields.collect()))
        .map_err(|error| Problem::malformed(error.to_string()).refused())
}
