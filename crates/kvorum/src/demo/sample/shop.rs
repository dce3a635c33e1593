//! The keys of the imaginary web shop.

use serde_json::{Value, json};

use super::Pair;

/// The folder that is deleted after loading.
pub const DELETED: &str = "/shop/coupons/";

const SERVICES: [&str; 3] = ["checkout", "catalog", "search"];
const REGIONS: [&str; 3] = ["eu-west", "us-east", "ap-south"];
const COLOURS: [&str; 7] = ["amber", "black", "blue", "green", "grey", "red", "white"];
/// Categories, with an article and the number of its variants.
const CATEGORIES: [(&str, &str, usize); 4] = [
    ("kitchen", "kettle", 180),
    ("garden", "watering can", 90),
    ("office", "desk lamp", 45),
    ("toys", "kite", 12),
];
const ORDERS: usize = 1200;

const GATEWAY: &str = "\
listen: 0.0.0.0:8443
routes:
  - path: /cart
    service: checkout
    timeout: 2s
  - path: /products
    service: catalog
    cache:
      enabled: true
      ttl: 60s
";

const README: &str = "\
This is sample data of `kvorum demo`: the keys of a small web shop.

Things to try:
- Open /config/checkout/settings.json and compare its versions.
- Search the values for \"kettle\".
- Somebody has deleted /shop/coupons/. Undo that.
- Find out which folder takes the most space.
- Cut the leader off, and watch the election.
";

fn text(key: impl Into<String>, value: impl Into<String>) -> Pair {
    (key.into(), value.into().into_bytes())
}

fn document(key: impl Into<String>, value: &Value) -> Pair {
    text(key, value.to_string())
}

/// The keys that are written once.
pub fn keys() -> Vec<Pair> {
    let mut keys = vec![
        text("/README", README),
        text("/config/gateway/routes.yaml", GATEWAY),
        text(
            "/config/motd/de",
            "Kostenloser Versand für Bestellungen über 50 €",
        ),
        text("/config/motd/en", "Free shipping for orders over €50"),
        text("/config/motd/ja", "50ユーロ以上のご注文は送料無料"),
        text("/flags/dark-mode", "true"),
        text("/flags/gift-wrapping", "false"),
        ("/assets/search/index.bin".to_owned(), noise(192 * 1024)),
        ("/assets/search/stop-words.bloom".to_owned(), noise(2048)),
    ];
    for service in SERVICES {
        for (replicas, region) in (2..).zip(REGIONS) {
            let limits = format!(
                "replicas: {replicas}\nlimits:\n  cpu: 500m\n  memory: {}Mi\n",
                replicas * 128
            );
            keys.push(text(
                format!("/config/{service}/regions/{region}/scaling.yaml"),
                limits,
            ));
        }
    }
    for (category, article, count) in CATEGORIES {
        keys.extend((0..count).map(|n| product(category, article, n)));
    }
    keys.extend((0..ORDERS).map(order));
    keys.extend((1..=40).map(|n| {
        let coupon = json!({ "percent": 5 * (1 + n % 4), "uses_left": 10 * n });
        document(format!("{DELETED}SPRING-{n:02}"), &coupon)
    }));
    keys
}

fn product_key(category: &str, n: usize) -> String {
    format!("/shop/products/{category}/sku-{}", 1000 + n)
}

fn product(category: &str, article: &str, n: usize) -> Pair {
    let product = json!({
        "name": format!("{} {article}, model {}", COLOURS[n % COLOURS.len()], 1 + n / COLOURS.len()),
        "price": { "amount": 990 + n * 370 % 9000, "currency": "EUR" },
        "in_stock": n * 7 % 60,
        "tags": [category, COLOURS[n % COLOURS.len()]],
    });
    document(product_key(category, n), &product)
}

fn order(n: usize) -> Pair {
    let item =
        |line: usize| json!({ "sku": format!("sku-{}", 1000 + (n * 13 + line) % 180), "quantity": 1 + line });
    let status = ["delivered", "delivered", "shipped", "paid", "returned"][n % 5];
    let order = json!({
        "customer": format!("customer-{}", 100 + n * 31 % 400),
        "status": status,
        "items": (0..=n % 3).map(item).collect::<Vec<_>>(),
    });
    // The first region has half of the orders.
    let region = REGIONS[[0, 1, 0, 2, 0, 1][n % 6]];
    document(format!("/shop/orders/{region}/{}", 50_000 + n), &order)
}

/// Bytes that look like a compressed file.
fn noise(bytes: usize) -> Vec<u8> {
    let next = |state: &u32| Some(state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
    let states = std::iter::successors(Some(bytes as u32), next);
    states.map(|state| (state >> 24) as u8).take(bytes).collect()
}

/// Successive versions of a few keys, the oldest first.
pub fn versions() -> Vec<Pair> {
    let settings = |timeout_ms: u32, pool: u32, payments: &[&str]| {
        let database = json!({ "host": "orders-db.internal", "pool_size": pool });
        let settings = json!({ "database": database, "payments": payments, "timeout_ms": timeout_ms });
        text("/config/checkout/settings.json", format!("{settings:#}"))
    };
    let login = "  - path: /login\n    service: accounts\n    timeout: 5s\n";
    vec![
        settings(1000, 10, &["card"]),
        text("/flags/new-checkout", "5%"),
        settings(1000, 25, &["card"]),
        text(
            "/config/gateway/routes.yaml",
            GATEWAY.replace("60s", "300s") + login,
        ),
        text("/flags/new-checkout", "25%"),
        settings(2500, 25, &["card", "invoice"]),
        text("/flags/new-checkout", "100%"),
        settings(2000, 40, &["card", "invoice", "voucher"]),
    ]
}

/// Keys that expire: the TTL of each lease in seconds, and its keys.
pub fn leased() -> Vec<(i64, Vec<Pair>)> {
    let session = |(ttl_s, customer): (i64, u32)| {
        let folder = format!("/sessions/customer-{customer}");
        let cart = json!([{ "sku": format!("sku-{}", 900 + customer), "quantity": 1 }]);
        let keys = vec![
            document(format!("{folder}/cart"), &cart),
            text(format!("{folder}/language"), "en"),
        ];
        (ttl_s, keys)
    };
    [(120, 117), (900, 142), (3600, 208), (86_400, 251)]
        .map(session)
        .into()
}

/// The key with which the service with this number announces itself.
pub fn registration(number: usize) -> Pair {
    let key = format!(
        "/services/{}/instance-{}",
        SERVICES[number % SERVICES.len()],
        number + 1
    );
    document(
        key,
        &json!({ "address": format!("192.0.2.{}:8080", 10 + number), "healthy": true }),
    )
}

/// The key in which the service with this number counts its requests.
pub fn counter(number: usize, requests: u64) -> Pair {
    let key = format!(
        "/stats/{}/requests-{}",
        SERVICES[number % SERVICES.len()],
        number + 1
    );
    text(key, requests.to_string())
}

/// The key that a service reads in this step. Some keys are much more popular than others.
pub fn key_to_read(step: u64) -> String {
    match step % 4 {
        0 | 2 => "/flags/new-checkout".to_owned(),
        1 => "/config/checkout/settings.json".to_owned(),
        _ => product_key("kitchen", (step / 4 % 12) as usize),
    }
}
