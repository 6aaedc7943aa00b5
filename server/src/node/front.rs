//! Serves clients on the listeners of a member.
use crate::client::{Client, Services};
use crate::config::Config;
use crate::http::access::Access;
use crate::http::listener::listen::{Apps, Listeners};
use crate::http::listener::workers::WorkerThreads;
use crate::{http, overview, rpc};
use std::net::SocketAddr;
use std::sync::Arc;

pub(super) fn client_urls(config: &Config, listeners: &Listeners) -> Vec<String> {
    if !config.advertise_client.is_empty() {
        return config.advertise_client.clone();
    }

    let scheme = if config.listen_client.iter().any(|url| url.tls) { "https" } else { "http" };
    let url = |addr: &SocketAddr| {
        if addr.ip().is_unspecified() {
            // Clients cannot connect to an unspecified address such as 0.0.0.0.
            format!("{scheme}://localhost:{}", addr.port())
        } else {
            format!("{scheme}://{addr}")
        }
    };

    let mut urls: Vec<String> = listeners.addrs().iter().map(url).collect();
    urls.dedup();
    urls
}

pub(super) fn serve(
    services: &Arc<Services>,
    overview: &Arc<overview::Overview>,
    listeners: Listeners,
    threads: &mut WorkerThreads,
    bodies_bytes: usize,
) -> std::io::Result<tokio::task::JoinHandle<()>> {
    let config = &services.config;
    let metrics = &services.replica.metrics;
    let client = Client::new(services.clone());
    let limits = rpc::RpcLimits {
        request_bytes_max: config.request_bytes_max,
        txn_ops_max: config.txn_ops_max,
        slow: rpc::Thresholds { request: config.warn_request, apply: config.warn_apply },
    };

    let rpc = rpc::Front::new(client.clone(), limits);
    let scrapes = http::metrics::routes(metrics.clone());
    let scrapes = scrapes.merge(http::debug_reports::routes(client.clone()));
    let http = http::routes(client.clone()).merge(scrapes.clone());
    let metrics = http::health::probes(client.clone()).merge(scrapes);
    let apps = Apps { rpc, http, metrics, access: Access::new(config), budget: services.budget.clone() };
    #[cfg(feature = "program")]
    let apps = {
        let sizes = http::gateway::Sizes { message_bytes_max: limits.message_bytes_max(), bodies_bytes };
        add_gateway_and_page(apps, config, &client, overview, sizes)
    };

    listeners.serve_on(
        threads,
        apps,
        services.cluster.out_of_service.subscribe(),
        services.replica.draining.clone(),
    )
}

#[cfg(feature = "program")]
fn add_gateway_and_page(
    mut apps: Apps,
    config: &Config,
    client: &Client,
    overview: &Arc<overview::Overview>,
    sizes: http::gateway::Sizes,
) -> Apps {
    if config.gateway {
        apps.access = apps.access.with_gateway(client.clone());
        apps.http = apps.http.merge(http::gateway::routes(apps.rpc.clone(), sizes, client.blocking_pool()));
    }
    if config.status_page {
        apps.http = apps.http.merge(http::routes::status_page::routes(overview, Some(client)));
        apps.metrics = apps.metrics.merge(http::routes::status_page::routes(overview, None));
    }
    apps
}
