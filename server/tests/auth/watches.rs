//! A running watcher ends with its user or its permission, and with nothing else.
use bramble_core::types::{KeyRange, PutRequest};
use bramble_server::{NewPassword, WatchCreate, WatchResponse, WatchStream};

use super::*;

#[derive(Clone, Copy, Debug)]
enum Change {
    RevokePermission,
    RevokeRole,
    DeleteRole,
    DeleteUser,
    ReplacePassword,
    RepeatPassword,
    RepeatAndReplacePassword,
    RemovePassword,
    EditOtherUser,
    GrantFurtherPermission,
    LetTokenIdle,
    DisableAuthentication,
}

impl Change {
    /// Changes what the user `exact` of [`World::populate`] has.
    async fn apply(self, world: &World, clock: &ManualClock) {
        let client = world.client();
        let root = Caller::user("root");
        let password = NewPassword::Plain("other".to_owned());
        let same_password = NewPassword::Plain("pw-exact".to_owned());
        let readable = KeyRange::from_wire(bytes("a"), bytes("c"));

        let changed = match self {
            Change::RevokePermission => client.role_revoke_permission(&root, "ranger", readable).await,
            Change::RevokeRole => client.user_revoke_role(&root, "exact", "ranger").await,
            Change::DeleteRole => client.role_delete(&root, "ranger").await,
            Change::DeleteUser => client.user_delete(&root, "exact").await,
            Change::ReplacePassword => client.user_change_password(&root, "exact", password).await,
            Change::RepeatPassword => client.user_change_password(&root, "exact", same_password).await,
            Change::RepeatAndReplacePassword => {
                client.user_change_password(&root, "exact", same_password).await.expect("repeated");
                client.user_change_password(&root, "exact", password).await
            }
            Change::RemovePassword => client.user_change_password(&root, "exact", NewPassword::None).await,
            Change::EditOtherUser => client.user_change_password(&root, "stranger", password).await,
            Change::GrantFurtherPermission => client.user_grant_role(&root, "exact", "root").await,
            Change::LetTokenIdle => {
                clock.turn(Duration::from_secs(3600));
                client.role_add(&root, "other").await
            }
            Change::DisableAuthentication => client.auth_disable(&root).await,
        };
        changed.expect("changed");
    }
}

async fn watch(world: &World, caller: &Caller, key: &str) -> WatchStream {
    let mut stream = world.client().watch(caller).await.expect("a stream");
    stream.create(WatchCreate::new(KeyRange::of_key(bytes(key)))).await.expect("asked");

    let created = next(&mut stream).await;
    assert!(created.created && !created.canceled, "{created:?}");
    stream
}

async fn next(stream: &mut WatchStream) -> WatchResponse {
    let next = tokio::time::timeout(PATIENCE, stream.next()).await.expect("in time");
    next.expect("the stream continues").expect("a response")
}

async fn put(world: &World, key: &str) {
    let put = PutRequest { key: bytes(key), value: bytes("secret"), ..PutRequest::default() };
    world.client().put(&Caller::user("root"), put).await.expect("put");
}

/// `reason` is the end of the cancel reason; `None` if the watcher must have delivered the write instead.
#[track_caller]
fn assert_ends(response: &WatchResponse, reason: Option<&str>, case: &str) {
    assert_eq!(response.canceled, reason.is_some(), "{case}: {response:?}");
    assert_eq!(response.events.len(), usize::from(reason.is_none()), "{case}: {response:?}");
    assert!(response.cancel_reason.ends_with(reason.unwrap_or_default()), "{case}: {response:?}");
}

#[tokio::test]
async fn a_watcher_gets_no_write_after_the_loss_of_its_user_or_permission() {
    const DENIED: Option<&str> = Some("permission denied");

    for (change, with_token, with_certificate) in [
        (Change::RevokePermission, DENIED, DENIED),
        (Change::RevokeRole, DENIED, DENIED),
        (Change::DeleteRole, DENIED, DENIED),
        (Change::DeleteUser, DENIED, DENIED),
        (Change::ReplacePassword, Some("invalid auth token"), None),
        (Change::RepeatPassword, None, None),
        (Change::RepeatAndReplacePassword, Some("invalid auth token"), None),
        (Change::RemovePassword, Some("invalid auth token"), None),
        (Change::EditOtherUser, None, None),
        (Change::GrantFurtherPermission, None, None),
        (Change::LetTokenIdle, None, None),
        (Change::DisableAuthentication, None, None),
    ] {
        let clock = Arc::new(ManualClock::default());
        let world = World::of(Machine::new().builder(simple()).clock(clock.clone())).await;
        world.populate().await;
        let mut logged_in = watch(&world, &Caller::token(world.log_in("exact").await), "a").await;
        let mut named = watch(&world, &Caller::user("exact"), "a").await;
        let mut of_root = watch(&world, &Caller::user("root"), "a").await;

        change.apply(&world, &clock).await;
        put(&world, "a").await;
        assert_ends(&next(&mut logged_in).await, with_token, &format!("{change:?}, token"));
        assert_ends(&next(&mut named).await, with_certificate, &format!("{change:?}, certificate"));
        assert_ends(&next(&mut of_root).await, None, &format!("{change:?}, root"));
        world.stop().await;
    }
}

#[tokio::test]
async fn enabling_authentication_ends_the_watchers_without_a_user_at_once() {
    let world = World::start().await;
    let mut anonymous = watch(&world, &Caller::default(), "a").await;
    let mut permitted = watch(&world, &Caller::user("exact"), "a").await;
    let mut beyond_its_role = watch(&world, &Caller::user("exact"), "x").await;

    world.populate().await;
    assert_ends(&next(&mut anonymous).await, Some("user name is empty"), "anonymous");
    assert_ends(&next(&mut beyond_its_role).await, Some("permission denied"), "beyond its role");

    put(&world, "a").await;
    assert_ends(&next(&mut permitted).await, None, "permitted");
    world.stop().await;
}
