//! Tests whether `/metrics` works for people who monitor etcd today: with its names and their meaning,
//! Prometheus' own tools, alert rules and a dashboard.
mod missing;
mod moves;
mod oracle;
mod prometheus;
mod rules;
mod table;
mod text;
mod world;
