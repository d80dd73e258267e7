//! The service's properties, which are stored but have no effect, and its statistics.

use duramen_net::xml::Element;
use http::StatusCode;

use crate::call::Call;
use crate::dialect::AZURE_PROPERTIES;
use crate::document;
use crate::error::{Code, Failure, Reply};
use crate::format::{Xml, date, empty};
use crate::limits::CORS_RULES_MAX;

const ROOT: &str = "StorageServiceProperties";

fn defaults() -> Element {
    let section = |name: &str, switches: &[&str]| {
        let switches =
            switches.iter().map(|it| format!("<{it}>false</{it}>")).collect::<Vec<_>>().concat();
        let retention = "<RetentionPolicy><Enabled>false</Enabled></RetentionPolicy>";
        format!("<{name}><Version>1.0</Version>{switches}{retention}</{name}>")
    };
    let sections = [
        section("Logging", &["Delete", "Read", "Write"]),
        section("HourMetrics", &["Enabled"]),
        section("MinuteMetrics", &["Enabled"]),
    ];
    document::parse(&format!("<{ROOT}>{}<Cors/></{ROOT}>", sections.concat()), ROOT)
        .expect("the defaults are valid")
}

/// Every client reads the stored values, and would fail on one of another type.
fn check(element: &Element) -> Result<(), Failure> {
    let text = element.trimmed_at(&[]).unwrap_or_default();
    let rule = match element.name.as_str() {
        "Cors" if element.children.len() > CORS_RULES_MAX => "has at most 5 rules",
        "Days" if !matches!(text.parse(), Ok(1..=365_u16)) => "must be 1 to 365",
        "MaxAgeInSeconds" if !matches!(text.parse(), Ok(0..=i32::MAX)) => "must be a number",
        "Enabled" | "Delete" | "Read" | "Write" | "IncludeAPIs"
            if !matches!(text, "true" | "false") =>
        {
            "must be true or false"
        }
        _ => return element.children.iter().try_for_each(check),
    };
    Err(Code::InvalidXmlNodeValue.because(format!("{} {rule}", element.name)))
}

impl Call<'_> {
    pub(crate) async fn service_properties(&self) -> Result<Element, Failure> {
        self.broker.metadata().refresh().await?;
        Ok(self
            .broker
            .metadata()
            .read(|state| document::parse(state.label(AZURE_PROPERTIES)?, ROOT))?
            .unwrap_or_else(defaults))
    }

    /// The sections that the request omits stay as they are.
    pub(crate) async fn set_service_properties(&self) -> Reply {
        let mut all = self.service_properties().await?;
        for new in document::of_body(self.body, ROOT)?.children {
            check(&new)?;
            let unknown =
                Code::InvalidXmlDocument.because(format!("the queue service has no {}", new.name));
            let old = all.children.iter_mut().find(|it| it.name == new.name).ok_or(unknown)?;
            *old = new;
        }
        self.broker
            .metadata()
            .set_label(self.session, AZURE_PROPERTIES, document::to_xml(&all).into_text())
            .await?;
        Ok(empty(StatusCode::ACCEPTED))
    }

    /// Every node reads from the leaders, so a node with a majority is never behind.
    pub(crate) async fn statistics(&self) -> Reply {
        self.broker.metadata().refresh().await?;
        let mut xml = Xml::new();
        xml.element("StorageServiceStats", |xml| {
            xml.element("GeoReplication", |xml| {
                xml.text("Status", "live");
                xml.text("LastSyncTime", &date(self.broker.now()));
            })
        });
        Ok(xml.response(StatusCode::OK))
    }
}
