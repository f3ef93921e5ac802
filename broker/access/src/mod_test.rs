use std::collections::BTreeMap;

use flotilla_controller::metadata::{Change, Metadata};

use super::acl::tests::rule;
use super::*;

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

struct Check {
    access: Access,
    feed: Arc<Feed>,
    epoch: u64,
}

impl Check {
    /// With the user `app`, whose password is `password`.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings = Auth {
            enabled: true,
            key_file: directory.path().join("key"),
            ..Auth::default()
        };
        create_key_file(&settings.key_file).unwrap();
        let feed = Arc::new(Feed::new(Metadata::default()));
        let access = Access::open(&settings, feed.clone()).unwrap();
        let mut check = Self { access, feed, epoch: 0 };
        check.put("password", |_| {});
        check
    }

    fn seal(&self, password: &str) -> SealedSecret {
        self.access.keys.seal("app", password).unwrap()
    }

    fn put(&mut self, password: &str, change: impl FnOnce(&mut User)) {
        let mut user = User {
            is_super: false,
            enabled: true,
            secret: self.seal(password),
            rules: Vec::new(),
        };
        change(&mut user);
        self.set(Some(user));
    }

    fn set(&mut self, user: Option<User>) {
        self.epoch += 1;
        let change = Change::User("app".to_owned(), user.map(Arc::new));
        self.feed.apply(self.epoch, vec![change]);
    }

    fn authenticate(&self, password: &str, address: IpAddr) -> Result<AuthenticatedUser, AccessDenied> {
        self.access.verify_password("app", password, address)
    }

    #[track_caller]
    fn denial(&self, password: &str, address: IpAddr) -> AccessDenied {
        self.authenticate(password, address).unwrap_err()
    }
}

#[test]
fn authorization_uses_current_user_state_and_rules() {
    let mut check = Check::new();
    let mut changes = check.access.changes();
    let caller = check.authenticate("password", HERE).unwrap();
    assert_eq!((&*caller.name, caller.is_super, caller.address), ("app", false, HERE));
    let may = |check: &Check| check.access.authorize(&caller, Action::Pub, Resource::Topic("t"));
    let refusal = may(&check).unwrap_err().to_string();
    let begin = "User:app has no permission to access Topic:t from 10.0.0.1, no matched policies";
    assert!(refusal.starts_with(begin), "{refusal}");
    check.put("password", |user| user.rules = vec![rule("allow All Topic:t")]);
    assert_eq!(may(&check), Ok(()));
    assert!(changes.has_changed().unwrap());
    changes.mark_unchanged();
    check.put("password", |user| user.is_super = true);
    assert_eq!(
        check.access.authorize(&caller, Action::Update, Resource::Cluster),
        Ok(())
    );
    check.put("password", |user| (user.enabled, user.is_super) = (false, true));
    assert_eq!(may(&check), Err(AccessDenied::Disabled("app".into())));
    assert_eq!(check.denial("password", HERE), AccessDenied::Disabled("app".into()));
    check.set(None);
    assert_eq!(may(&check), Err(AccessDenied::UnknownUser("app".into())));
    assert_eq!(check.denial("password", HERE), AccessDenied::UnknownUser("app".into()));
}

#[test]
fn password_change_takes_effect_immediately() {
    let mut check = Check::new();
    assert!(check.authenticate("password", HERE).is_ok());
    check.put("other", |_| {});
    assert_eq!(check.denial("password", HERE), AccessDenied::WrongCredentials);
    assert!(check.authenticate("other", HERE).is_ok());
}

#[test]
fn guessing_is_throttled_and_old_password_does_not_lock_out_new_one() {
    let mut check = Check::new();
    assert!(check.authenticate("password", HERE).is_ok());
    let responses = |check: &Check, address| {
        let mut responses = BTreeMap::<_, usize>::new();
        for _ in 0..100 {
            let response = check.denial("guess", address).to_string();
            *responses.entry(response).or_default() += 1;
        }
        responses
    };
    let refused = responses(&check, THERE);
    assert_eq!(refused.len(), 2, "{refused:?}");
    assert_eq!(check.denial("password", THERE), AccessDenied::TooManyFailures(THERE));
    // Clients with the old password do not lock out clients with the new one.
    check.put("new", |_| {});
    responses(&check, HERE);
    assert!(check.authenticate("new", HERE).is_ok());
}

#[test]
fn token_is_valid_until_expiry_or_user_credentials_change() {
    let mut check = Check::new();
    let make = |check: &Check, password| check.access.issue_token("app", password, HERE, 1_000);
    assert_eq!(make(&check, "guess"), Err(AccessDenied::WrongCredentials));
    let token = make(&check, "password").unwrap();
    let shown = |check: &Check, now_ms| check.access.verify_token(&token, THERE, now_ms);
    let invalid = Err(AccessDenied::Token(TokenError::Invalid));
    assert_eq!(&*shown(&check, 999).unwrap().name, "app");
    assert_eq!(shown(&check, 1_000), Err(AccessDenied::Token(TokenError::Expired)));
    let secret = check.feed.snapshot().users["app"].secret.clone();
    check.put("password", |user| (user.secret, user.is_super) = (secret.clone(), true));
    assert!(shown(&check, 0).unwrap().is_super, "the rights of this moment");
    check.put("password", |user| (user.secret, user.enabled) = (secret.clone(), false));
    assert_eq!(shown(&check, 0), Err(AccessDenied::Disabled("app".into())));
    check.put("other", |_| {});
    assert_eq!(shown(&check, 0), invalid);
    check.set(None);
    assert_eq!(shown(&check, 0), invalid);
    check.put("password", |_| {});
    assert_eq!(shown(&check, 0), invalid, "a new user of the same name and password");
}

#[test]
fn tampered_or_newer_version_token_is_rejected() {
    let check = Check::new();
    let token = check.access.issue_token("app", "password", HERE, 1_000).unwrap();
    let shown = |text: &str, address| check.access.verify_token(text, address, 0);
    let invalid = Err(AccessDenied::Token(TokenError::Invalid));
    for end in 0..token.len() {
        assert_eq!(shown(&token[..end], HERE), invalid, "{end}");
    }
    let newer = shown(&format!("2{}", &token[1..]), HERE);
    assert!(
        matches!(newer, Err(AccessDenied::Token(TokenError::Newer(_)))),
        "{newer:?}"
    );
    // A good token does not lift the limit of failures.
    assert!(shown(&token, THERE).is_ok());
    let longer = token.replace(".1000.", ".2000.");
    for _ in 0..20 {
        assert_eq!(shown(&longer, THERE), invalid);
    }
    assert_eq!(check.denial("password", THERE), AccessDenied::TooManyFailures(THERE));
}

#[test]
fn debug_output_omits_secrets() {
    let check = Check::new();
    check.authenticate("password", HERE).unwrap();
    let shown = format!("{:?} {:?}", check.access, check.feed);
    assert!(shown.contains("app") && !shown.contains("password"), "{shown}");
    let sealed = &check.feed.snapshot().users["app"].secret.0;
    assert!(!shown.contains(sealed.as_str()), "{shown}");
}
