//! Datagen's ready schemas. Their names, fields, types and keys are the Java connector's, and so are the forms of the
//! ids that tutorials join on. Names, places and other texts are our own.

use serde_json::{Value as Json, json};

use super::rules::ARGUMENTS;

/// The values of the setting `quickstart`.
pub(crate) const NAMES: &[&str] = &[
    "",
    "campaign_finance",
    "clickstream",
    "clickstream_codes",
    "clickstream_users",
    "credit_cards",
    "inventory",
    "orders",
    "pageviews",
    "pizza_orders",
    "product",
    "purchases",
    "ratings",
    "stock_trades",
    "stores",
    "transactions",
    "users",
    "users_",
];

const CITIES: [(&str, &str); 7] = [
    ("Albany", "NY"),
    ("Boise", "ID"),
    ("Denver", "CO"),
    ("Eugene", "OR"),
    ("Fresno", "CA"),
    ("Madison", "WI"),
    ("Tucson", "AZ"),
];

const STATUSES: [(u16, &str); 6] = [
    (200, "OK"),
    (302, "Found"),
    (404, "Not Found"),
    (405, "Method Not Allowed"),
    (406, "Not Acceptable"),
    (407, "Proxy Authentication Required"),
];

/// The text of a schema, and the field that is its key.
pub(crate) fn find(name: &str) -> Option<(String, &'static str)> {
    let (schema, key) = match &*name.to_ascii_lowercase() {
        "campaign_finance" => (campaign_finance(), "candidate_id"),
        "clickstream" => (clickstream(), "ip"),
        "clickstream_codes" => {
            let rows = STATUSES.map(|(code, definition)| json!([code, definition]));
            (
                table(
                    "clickstream.codes",
                    &[("code", "int"), ("definition", "string")],
                    rows,
                ),
                "code",
            )
        }
        "clickstream_users" => (clickstream_users(), "user_id"),
        "credit_cards" => {
            let columns = [
                ("card_id", "int"),
                ("card_number", "long"),
                ("cvv", "int"),
                ("expiration_date", "string"),
            ];
            let row = |id: i64| {
                json!([
                    id,
                    9_999_000_000_000_000 + 1111 * id,
                    100 + 37 * id,
                    format!("{:02}/3{}", id % 12 + 1, id % 5)
                ])
            };
            (
                table("datagen.example.users", &columns, (1..=24).map(row)),
                "card_id",
            )
        }
        "inventory" => (
            record(
                "ksql.inventory",
                ["id", "quantity", "productid"].map(|name| (name, counting("long", 0, 1))),
            ),
            "id",
        ),
        "orders" => (orders(), "orderid"),
        "pageviews" => {
            let fields = [
                ("viewtime", counting("long", 1, 10)),
                ("userid", user()),
                ("pageid", text("Page_[1-9][0-9]")),
            ];
            (record("ksql.pageviews", fields), "viewtime")
        }
        "pizza_orders" => (pizza_orders(), "store_id"),
        "product" => {
            let kinds = [
                ("id", "long"),
                ("name", "string"),
                ("description", "string"),
                ("price", "double"),
            ];
            (
                record(
                    "ksql.product",
                    kinds.map(|(name, kind)| (name, counting(kind, 0, 1))),
                ),
                "id",
            )
        }
        "purchases" => (purchases(), "id"),
        "ratings" => (ratings(), "rating_id"),
        "stock_trades" => (stock_trades(), "symbol"),
        "stores" => {
            let rows = (1..)
                .zip(CITIES)
                .map(|(id, (city, state))| json!([id, city, state]));
            (
                table(
                    "datagen.example.stores",
                    &[("store_id", "int"), ("city", "string"), ("state", "string")],
                    rows,
                ),
                "store_id",
            )
        }
        "transactions" => (transactions(), "transaction_id"),
        "users" => (record("ksql.users", users()), "userid"),
        "users_" => (
            record("ksql.users", users().into_iter().chain(contacts())),
            "userid",
        ),
        _ => return None,
    };
    Some((schema.to_string(), key))
}

fn users() -> [(&'static str, Json); 4] {
    [
        ("registertime", moment()),
        ("userid", user()),
        ("regionid", text("Region_[1-9]")),
        ("gender", text("FEMALE|MALE|OTHER")),
    ]
}

fn contacts() -> [(&'static str, Json); 2] {
    let contact = |(at, (city, state))| json!({"phone": format!("555010{at}"), "city": city, "state": state, "zipcode": format!("1000{at}")});
    let contacts: Vec<Json> = (1..).zip(CITIES).map(contact).collect();
    [
        (
            "interests",
            json!({"type": "array", "items": text("Game|Movies|News|Sport|Travel"), ARGUMENTS: {"length": 2}}),
        ),
        (
            "contactinfo",
            json!({"type": "map", "values": "string", ARGUMENTS: {"options": contacts}}),
        ),
    ]
}

fn orders() -> Json {
    let address = [
        ("city", text("City_[1-9]{1,2}")),
        ("state", text("State_[1-9]{1,2}")),
        ("zipcode", between("long", 10_000, 100_000)),
    ];
    record(
        "ksql.orders",
        [
            ("ordertime", moment()),
            ("orderid", counting("int", 0, 1)),
            ("itemid", text("Item_[1-9][0-9]{0,2}")),
            ("orderunits", between("double", 0.1, 10.0)),
            ("address", record("ksql.address", address)),
        ],
    )
}

fn ratings() -> Json {
    record(
        "ksql.ratings",
        [
            ("rating_id", counting("long", 1, 1)),
            ("user_id", between("int", -1, 20)),
            ("stars", between("int", 1, 5)),
            ("route_id", between("int", 1, 10_000)),
            ("rating_time", counting("long", 1, 12)),
            ("channel", text("android|iOS|iOS-test|ios|web")),
            (
                "message",
                text("the (crew|seat|coffee|landing) was (splendid|fine|disappointing|dreadful)"),
            ),
        ],
    )
}

fn stock_trades() -> Json {
    record(
        "ksql.StockTrade",
        [
            ("side", text("BUY|SELL")),
            ("quantity", between("int", 1, 5000)),
            ("symbol", text("Z(BZX|TEST|VV|[JVWX]ZZT)")),
            ("price", between("int", 5, 1000)),
            ("account", text("ABC123|LMN456|XYZ789")),
            ("userid", user()),
        ],
    )
}

fn purchases() -> Json {
    let mut price = between("bytes", 10, 50);
    (price["logicalType"], price["precision"], price["scale"]) = ("decimal".into(), 4.into(), 2.into());
    record(
        "datagen.example.purchase",
        [
            ("id", counting("long", 0, 1)),
            (
                "item_type",
                text("backpack|compass|jacket|kettle|lantern|map|rope|tent"),
            ),
            ("quantity", between("long", 1, 10)),
            ("price_per_unit", price),
        ],
    )
}

fn transactions() -> Json {
    record(
        "datagen.example.transactions",
        [
            ("transaction_id", counting("long", 1, 1)),
            ("card_id", between("long", 1, 25)),
            ("user_id", user()),
            ("purchase_id", counting("long", 0, 1)),
            ("store_id", between("int", 1, 8)),
        ],
    )
}

fn pizza_orders() -> Json {
    let columns = [
        ("product_id", "int"),
        ("category", "string"),
        ("quantity", "int"),
        ("unit_price", "double"),
        ("net_price", "double"),
    ];
    let line = |at: u8| {
        let (id, quantity) = (at / 3 + 1, at % 3 + 1);
        let (category, price) = (
            ["pizza", "calzone", "salad", "dessert"][usize::from(id % 4)],
            4.5 + f64::from(id) * 0.75,
        );
        json!([id, category, quantity, price, price * f64::from(quantity)])
    };
    let lines = table("pizza_orders.order_line", &columns, (0..60).map(line));
    let mut date = between("int", 18_000, 19_000);
    date["logicalType"] = "date".into();
    record(
        "pizza_orders.pizza_orders",
        [
            ("store_id", between("int", 1, 10)),
            ("store_order_id", counting("int", 1000, 1)),
            ("coupon_code", between("int", 1000, 2000)),
            ("date", date),
            ("status", text("accepted")),
            (
                "order_lines",
                json!({"type": "array", "items": lines, ARGUMENTS: {"length": {"min": 1, "max": 5}}}),
            ),
        ],
    )
}

fn campaign_finance() -> Json {
    record(
        "datagen.campaign_finance",
        [
            ("time", moment()),
            ("candidate_id", text("[A-Z][1-9]{8}")),
            ("party_affiliation", text("DEM|IND|REP")),
            ("contribution", between("int", 20, 3500)),
        ],
    )
}

fn clickstream() -> Json {
    record(
        "clickstream.events",
        [
            ("ip", text(r"192\.0\.2\.[1-4][0-9]")),
            ("userid", between("int", -1, 40)),
            ("remote_user", text("-")),
            ("time", counting("string", 1, 10)),
            ("_time", counting("long", 1, 10)),
            (
                "request",
                text(r"GET /((index|cart|search|account)\.html|images/(logo|banner)\.png) HTTP/1\.1"),
            ),
            (
                "status",
                text(&STATUSES.map(|(code, _)| code.to_string()).join("|")),
            ),
            ("bytes", text("[1-9][0-9]{2,4}")),
            ("referrer", text("-")),
            (
                "agent",
                text(r"Mozilla/5\.0 \((X11; Linux x86_64|Macintosh|Android)\)"),
            ),
        ],
    )
}

fn clickstream_users() -> Json {
    record(
        "clickstream.users",
        [
            ("user_id", counting("int", 1, 1)),
            ("username", text("([bdklmnrst][aeiou]){3}_[1-9][0-9]")),
            ("registered_at", moment()),
            ("first_name", text("Ada|Bruno|Chloe|Dev|Elif|Femi|Goran|Hana")),
            ("last_name", text("Abara|Brandt|Costa|Duval|Endo|Fox|Gill|Haas")),
            ("city", text(&CITIES.map(|(city, _)| city).join("|"))),
            ("level", text("Silver|Gold|Platinum")),
        ],
    )
}

fn record<'a>(name: &str, fields: impl IntoIterator<Item = (&'a str, Json)>) -> Json {
    let fields = fields
        .into_iter()
        .map(|(name, kind)| json!({"name": name, "type": kind}));
    json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)})
}

/// A record whose values are one of some rows, each a list in the order of the columns.
fn table(name: &str, columns: &[(&str, &str)], rows: impl IntoIterator<Item = Json>) -> Json {
    let named = |row: Json| Json::from_iter((0..columns.len()).map(|at| (columns[at].0, row[at].clone())));
    let mut table = record(name, columns.iter().map(|&(name, kind)| (name, kind.into())));
    table[ARGUMENTS] = json!({"options": Vec::from_iter(rows.into_iter().map(named))});
    table
}

fn text(regex: &str) -> Json {
    json!({"type": "string", ARGUMENTS: {"regex": regex}})
}

fn between<T: Into<Json>>(kind: &str, min: T, max: T) -> Json {
    json!({"type": kind, ARGUMENTS: {"range": {"min": min.into(), "max": max.into()}}})
}

fn counting(kind: &str, start: i64, step: i64) -> Json {
    json!({"type": kind, ARGUMENTS: {"iteration": {"start": start, "step": step}}})
}

fn user() -> Json {
    text("User_[1-9]")
}

/// Milliseconds since 1970, within a year from February 2017.
fn moment() -> Json {
    between("long", 1_487_700_000_000_i64, 1_519_300_000_000)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::super::generator::Generator;
    use super::*;

    #[test]
    fn each_quickstart_makes_records_with_its_key() {
        for name in &NAMES[1..] {
            let (text, key) = find(name).unwrap();
            let mut generator = Generator::new(&text, 0).unwrap();
            assert_eq!(generator.ignored(), [""; 0], "{name}");
            let (record, _) = generator.make(&mut StdRng::seed_from_u64(1)).unwrap();
            assert!(!record.field(key).unwrap().value.is_null(), "{name}");
        }
    }
}
