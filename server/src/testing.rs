//! What Bramble's simulation, fuzz targets and tests reach inside a member. **None of it is stable.**
//!
//! The feature also adds methods to [`Builder`](crate::Builder) that replace the disk, the clocks, the threads and the network.
use bramble_machine::media::{Media, Timing};

use crate::config::Config;
use crate::limits::blocking_pool::BlockingPool;
use crate::node::Node;

pub use crate::auth::tokens::Tokens;
pub use crate::backups::Name as BackupName;
pub use crate::calendar::Calendar;
pub use crate::config::command_line::{InvalidSettings, ServerCommand};
pub use crate::config::help::markdown as flags_markdown;
pub use crate::config::invitation::Token;
pub use crate::limits::budget::{Budget, KINDS, Kind, Pool};
pub use crate::limits::memory::{Memory, resident_max};
pub use crate::node::seams::SystemClock;
pub use crate::node::testing::LogUse;
pub use crate::rpc::{Front, RpcLimits};
pub use crate::threads::{Body, Notifier, SystemThreads, Tasks, Thread, Threads};
pub use crate::tls::PeerName;

/// Returns the heartbeat interval and the election timeout on a kind of device.
pub fn timing(config: &Config, media: Media) -> Timing {
    config.timing(media)
}

/// Returns the thread pool for large requests and responses.
pub fn blocking_pool(node: &Node) -> BlockingPool {
    node.client().blocking_pool()
}

/// Returns the device profile of a member, and how it was chosen.
pub fn media(node: &Node) -> bramble_machine::media::Choice {
    node.media()
}

/// The listeners and their routes.
pub mod http {
    pub use crate::http::access::Access;
    pub use crate::http::listener::listen::{Apps, Listeners};
    pub use crate::http::routes::health::probes;
    pub use crate::http::routes::routes;
}

/// The decisions on shipping changes.
pub mod shipper {
    pub use crate::backups::shipper::{
        ChainBase, Leadership, Observation, Shipper, ShipperAction, ShipperEvent,
    };
}

/// The JSON gateway.
pub mod gateway {
    pub use crate::http::gateway::{Sizes, parse, routes};
}

/// The connections between members.
pub mod peer {
    pub use crate::peer::greeting::{decline, greeting};
    pub use crate::peer::tls::PeerTls;
    pub use crate::peer::wire::{Timing, Wire};
    pub use crate::peer::{
        Address, Answer, Answers, Greeting, Inbox, PeerError, PeerNet, PeerRequest, PeerResponse, Question,
        Questions, WitnessCall,
    };
}
