//! Random users, roles, permissions and identities.
use bramble_proto::authpb;
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request as Op;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::call::{Call, Identity};
use crate::rpc::Request;
use crate::world::World;
use crate::world_auth::{AuthWorld, HASHED, ROLES, ROOT, USERS};

/// Texts that no server issued as a token. The number after a dot is a revision that every server has
/// reached, since a server waits for later ones.
const GARBAGE: &[&str] = &["x", "", "a.b", "aaaaaaaaaaaaaaaa.1", "..", "a.1.1", "a.-1", "Bearer x", "a.1 "];
const PASSWORDS: &[&str] = &["p", "q", "", "ü", LONG.0, LONG.0, LONG.1];
/// The longest password that bcrypt uses fully, and a longer one. No hash is made of the longer one, but it
/// is accepted for the shorter.
const LONG: (&str, &str) = (
    "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
    "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
);

/// Returns a request to an RPC of the Auth service.
pub fn request_to(rpc: &str, world: &World, rng: &mut Rng) -> Option<Request> {
    Some(match rpc {
        "AuthEnable" => Request::AuthEnable(pb::AuthEnableRequest {}),
        "AuthDisable" => Request::AuthDisable(pb::AuthDisableRequest {}),
        "AuthStatus" => Request::AuthStatus(pb::AuthStatusRequest {}),
        "Authenticate" => Request::Authenticate(authenticate(world, rng)),
        "UserAdd" => Request::UserAdd(user_add(rng)),
        "UserGet" => Request::UserGet(pb::AuthUserGetRequest { name: user(rng) }),
        "UserList" => Request::UserList(pb::AuthUserListRequest {}),
        "UserDelete" => Request::UserDelete(pb::AuthUserDeleteRequest { name: user(rng) }),
        "UserChangePassword" => Request::UserChangePassword(change_password(rng)),
        "UserGrantRole" => {
            Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user(rng), role: role(rng) })
        }
        "UserRevokeRole" => Request::UserRevokeRole(revoke_role(world, rng)),
        "RoleAdd" => Request::RoleAdd(pb::AuthRoleAddRequest { name: role(rng) }),
        "RoleGet" => Request::RoleGet(pb::AuthRoleGetRequest { role: role(rng) }),
        "RoleList" => Request::RoleList(pb::AuthRoleListRequest {}),
        "RoleDelete" => Request::RoleDelete(pb::AuthRoleDeleteRequest { role: role(rng) }),
        "RoleGrantPermission" => Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: role(rng),
            perm: (!rng.percent(3)).then(|| permission(world, rng)),
        }),
        "RoleRevokePermission" => Request::RoleRevokePermission(revoke_permission(world, rng)),
        _ => return None,
    })
}

fn user(rng: &mut Rng) -> String {
    match rng.below(20) {
        0 => String::new(),
        1 => "nobody knows".to_string(),
        2..=4 => ROOT.to_string(),
        _ => (*rng.pick(USERS)).to_string(),
    }
}

fn role(rng: &mut Rng) -> String {
    match rng.below(20) {
        0 => String::new(),
        1 => "nobody has".to_string(),
        2..=4 => ROOT.to_string(),
        _ => (*rng.pick(ROLES)).to_string(),
    }
}

fn authenticate(world: &World, rng: &mut Rng) -> pb::AuthenticateRequest {
    let known: Vec<(&String, &Option<String>)> = world.auth.users.iter().collect();
    if known.is_empty() || rng.percent(20) {
        return pb::AuthenticateRequest { name: user(rng), password: password(rng) };
    }
    let (name, password) = *rng.pick(&known);
    let mut password = password.clone().unwrap_or_default();
    if password == LONG.0 && rng.percent(50) {
        password = LONG.1.to_string();
    }
    pb::AuthenticateRequest { name: name.clone(), password }
}

fn password(rng: &mut Rng) -> String {
    (*rng.pick(PASSWORDS)).to_string()
}

fn user_add(rng: &mut Rng) -> pb::AuthUserAddRequest {
    let name = if rng.percent(10) { String::new() } else { user(rng) };
    let no_password = name != ROOT && rng.percent(25);
    let any_length = no_password && rng.percent(30);
    pb::AuthUserAddRequest {
        password: if any_length { LONG.1.to_string() } else { password(rng) },
        options: (no_password || rng.percent(20)).then_some(authpb::UserAddOptions { no_password }),
        hashed_password: if rng.percent(10) { HASHED.0.to_string() } else { String::new() },
        name,
    }
}

fn change_password(rng: &mut Rng) -> pb::AuthUserChangePasswordRequest {
    let hashed = match rng.below(10) {
        0 | 1 => HASHED.0,
        _ => "",
    };
    let name = user(rng);
    let mut password = if hashed.is_empty() || rng.percent(50) { password(rng) } else { String::new() };
    // Without a hash of its own, an empty password lets nobody log in, but root has to.
    if name == ROOT && password.is_empty() && hashed.is_empty() {
        password = "p".to_string();
    }
    pb::AuthUserChangePasswordRequest { name, password, hashed_password: hashed.to_string() }
}

fn revoke_role(world: &World, rng: &mut Rng) -> pb::AuthUserRevokeRoleRequest {
    let known: Vec<&(String, String)> = world.auth.granted.iter().collect();
    if known.is_empty() || rng.percent(40) {
        return pb::AuthUserRevokeRoleRequest { name: user(rng), role: role(rng) };
    }
    let (name, role) = (*rng.pick(&known)).clone();
    pb::AuthUserRevokeRoleRequest { name, role }
}

/// Returns a permission: for single keys, ranges that touch or overlap, prefixes, ranges without an end, all
/// keys, and sometimes nonsense.
fn permission(world: &World, rng: &mut Rng) -> authpb::Permission {
    let wild = if rng.percent(10) { 20 } else { 0 };
    let (key, range_end) = world.range(rng, wild);
    // Most ranges should end after their start.
    let inverted = range_end <= key && !range_end.is_empty() && range_end.as_ref() != b"\0";
    let (key, range_end) = if inverted && !rng.percent(15) { (range_end, key) } else { (key, range_end) };
    authpb::Permission { perm_type: *rng.pick(&[0, 0, 1, 1, 2, 2]), key, range_end }
}

fn revoke_permission(world: &World, rng: &mut Rng) -> pb::AuthRoleRevokePermissionRequest {
    let known: Vec<&(String, Bytes, Bytes)> = world.auth.permitted.iter().collect();
    if known.is_empty() || rng.percent(30) {
        let (key, range_end) = world.range(rng, 10);
        return pb::AuthRoleRevokePermissionRequest { role: role(rng), key, range_end };
    }
    let (role, key, range_end) = (*rng.pick(&known)).clone();
    pb::AuthRoleRevokePermissionRequest { role, key, range_end }
}

/// Returns the identity for a request. What only root may do is mostly sent by root.
pub fn identity(request: &Request, world: &World, rng: &mut Rng) -> Identity {
    let auth = &world.auth;
    let known = match rng.below(100) {
        0..=4 => None,
        5..=8 => return Identity::Garbage(rng.pick::<&str>(GARBAGE)),
        9..=12 => auth.dropped(rng),
        _ if roots_alone(request) && rng.percent(70) => auth.living(rng, |user| auth.is_root(user)),
        13..=19 => auth.living(rng, |user| auth.is_root(user)),
        _ => auth.living(rng, |user| !auth.is_root(user)),
    };
    known.unwrap_or_default()
}

fn roots_alone(request: &Request) -> bool {
    let service = request.path();
    service.starts_with("/etcdserverpb.Auth/")
        || service.starts_with("/etcdserverpb.Maintenance/")
        || matches!(request, Request::Compact(_))
}

/// Returns a call that is still needed before authentication is on and users can do something. It sometimes
/// replaces the chosen call, so that sessions recover from deletions.
pub fn missing(world: &World, rng: &mut Rng) -> Option<Call> {
    let auth = &world.auth;
    let by_root = auth.living(rng, |user| auth.is_root(user));
    let request = roots_missing(auth, by_root.is_some(), rng).or_else(|| {
        let all = others_missing(world, rng);
        if all.is_empty() { None } else { Some(rng.pick(&all).clone()) }
    })?;
    Some(Call::by(by_root.unwrap_or_default(), request))
}

fn roots_missing(auth: &AuthWorld, has_token: bool, rng: &mut Rng) -> Option<Request> {
    let root = ROOT.to_string();
    if !auth.enabled && rng.percent(10) {
        // The server may still refuse this.
        return Some(Request::AuthEnable(pb::AuthEnableRequest {}));
    }

    let Some(password) = auth.users.get(ROOT) else {
        return Some(add(ROOT, rng));
    };
    if !auth.is_root(ROOT) {
        return Some(Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root.clone(), role: root }));
    }
    if !auth.enabled {
        // Not immediately, since requests without authentication are compared too.
        return rng.percent(10).then_some(Request::AuthEnable(pb::AuthEnableRequest {}));
    }
    let password = password.clone().unwrap_or_default();
    (!has_token).then(|| Request::Authenticate(pb::AuthenticateRequest { name: root, password }))
}

fn others_missing(world: &World, rng: &mut Rng) -> Vec<Request> {
    let auth = &world.auth;
    let mut all = Vec::new();
    all.extend(USERS.iter().filter(|name| !auth.users.contains_key(**name)).map(|name| add(name, rng)));
    let roles = ROLES.iter().map(|name| name.to_string());
    let (there, absent): (Vec<String>, Vec<String>) = roles.partition(|name| auth.roles.contains(name));
    all.extend(absent.into_iter().map(|name| Request::RoleAdd(pb::AuthRoleAddRequest { name })));

    for (name, password) in auth.users.iter().filter(|(name, _)| *name != ROOT) {
        let has_role = auth.granted.iter().any(|(user, _)| user == name);
        if !has_role && !there.is_empty() {
            let role = rng.pick(&there).clone();
            all.push(Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name.clone(), role }));
        }

        let has_token = auth.tokens.iter().any(|token| token.living && token.user == *name);
        if let (false, Some(password)) = (has_token, password) {
            let name = name.clone();
            let password = password.clone();
            all.push(Request::Authenticate(pb::AuthenticateRequest { name, password }));
        }
    }

    for name in there {
        if auth.permitted.iter().filter(|(role, _, _)| *role == name).count() < 2 {
            let perm = Some(permission(world, rng));
            all.push(Request::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm }));
        }
    }
    all
}

fn add(name: &str, rng: &mut Rng) -> Request {
    let name = name.to_string();
    let password = rng.pick(&["p", "q"]).to_string();
    Request::UserAdd(pb::AuthUserAddRequest { name, password, ..Default::default() })
}

/// Swaps the ends of ranges that end before they start: whether a user may read such an empty range depends
/// on how etcd has arranged the permissions.
pub fn turn_ranges(request: &mut Request) {
    match request {
        Request::Range(it) | Request::RangeStream(it) => turn(&mut it.key, &mut it.range_end),
        Request::DeleteRange(it) => turn(&mut it.key, &mut it.range_end),
        Request::Txn(it) => turn_txn(it),
        _ => {}
    }
}

fn turn_txn(txn: &mut pb::TxnRequest) {
    txn.compare.iter_mut().for_each(|it| turn(&mut it.key, &mut it.range_end));
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestRange(it)) => turn(&mut it.key, &mut it.range_end),
            Some(Op::RequestDeleteRange(it)) => turn(&mut it.key, &mut it.range_end),
            Some(Op::RequestTxn(inner)) => turn_txn(inner),
            _ => {}
        }
    }
}

/// Swaps the ends of one range if necessary.
pub fn turn(key: &mut Bytes, end: &mut Bytes) {
    if *end < *key && !end.is_empty() && end.as_ref() != b"\0" {
        std::mem::swap(key, end);
    } else if *end == *key && end.as_ref() != b"\0" {
        end.clear();
    }
}
