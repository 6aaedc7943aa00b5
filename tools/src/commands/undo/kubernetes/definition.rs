//! The API server stores a CustomResourceDefinition as `v1beta1`, which it no longer serves. This converts it as the server does.
use serde_json::{Map, Value, json};

const STORED_VERSION: &str = "apiextensions.k8s.io/v1beta1";
const SERVED_VERSION: &str = "apiextensions.k8s.io/v1";
/// The fields that `v1beta1` has only once if all versions agree on them, each with its name within a version.
const SHARED_FIELDS: [(&str, &str); 4] = [
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
    ("subresources", "subresources"),
    ("validation", "schema"),
];

/// Leaves any other object as it is.
pub(super) fn convert_to_served(object: &mut Value) {
    if object["apiVersion"] != STORED_VERSION {
        return;
    }
    object["apiVersion"] = SERVED_VERSION.into();
    let Some(spec) = object["spec"].as_object_mut() else { return };

    spec.remove("version");
    if spec.get("preserveUnknownFields") == Some(&json!(false)) {
        spec.remove("preserveUnknownFields");
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        convert_webhook(conversion);
    }

    let shared: Map<String, Value> = SHARED_FIELDS
        .iter()
        .filter_map(|(stored, served)| Some(((*served).to_owned(), spec.remove(*stored)?)))
        .collect();
    let versions = spec.get_mut("versions").and_then(Value::as_array_mut).into_iter().flatten();
    for version in versions.filter_map(Value::as_object_mut) {
        version.extend(shared.clone());

        let columns =
            version.get_mut("additionalPrinterColumns").and_then(Value::as_array_mut).into_iter().flatten();
        for column in columns.filter_map(Value::as_object_mut) {
            let path = column.remove("JSONPath");
            column.extend(path.map(|path| ("jsonPath".to_owned(), path)));
        }
    }
}

fn convert_webhook(conversion: &mut Map<String, Value>) {
    let mut webhook = Map::new();
    for (stored, served) in
        [("webhookClientConfig", "clientConfig"), ("conversionReviewVersions", "conversionReviewVersions")]
    {
        webhook.extend(conversion.remove(stored).map(|value| (served.to_owned(), value)));
    }
    if !webhook.is_empty() {
        conversion.insert("webhook".to_owned(), webhook.into());
    }
}
