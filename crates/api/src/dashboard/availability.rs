//! High-availability pages: public addresses and cluster diagnostics.

use askama::Template;
use axum::extract::State;
use axum::response::{IntoResponse, Redirect};
use temps_wire::proto::{
    AddAddressRequest, DiagnoseRequest, Diagnosis, ListAddressesRequest, PublicAddress, RemoveAddressRequest,
};
use temps_wire::states::Severity;
use temps_wire::wording::address;
use tonic::Status;

use super::layout::Layout;
use super::session::{PostedForm, Session};
use super::{PageResult, render};
use crate::context::ApiContext;
use crate::handlers::nodes::providers::{DNS_PROVIDERS, FLOATING_PROVIDERS};
use crate::operations::Operations;

#[derive(Template)]
#[template(path = "addresses.html")]
struct AddressesPage {
    layout: Layout,
    addresses: Vec<PublicAddress>,
}

#[derive(Template)]
#[template(path = "doctor.html")]
struct DoctorPage {
    layout: Layout,
    findings: Vec<Diagnosis>,
}

pub(super) async fn addresses_page(session: Session) -> PageResult {
    let response =
        Operations::list_addresses(&session.context, session.caller.clone(), ListAddressesRequest {}).await?;
    render(&AddressesPage { layout: Layout::new(&session, "/nodes").await, addresses: response.addresses })
}

pub(super) async fn update_addresses(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let PostedForm { session, fields } = form;
    let address = fields.get("address").to_owned();
    if fields.is_set("remove") {
        Operations::remove_address(&context, session.caller, RemoveAddressRequest { address }).await?;
    } else {
        let (method, provider) = fields.get("method").split_once(' ').unwrap_or((fields.get("method"), ""));
        let request = AddAddressRequest {
            address,
            method: method.to_owned(),
            interface: fields.get("interface").to_owned(),
            provider: provider.to_owned(),
            settings: address::parse_settings(fields.get("settings")).map_err(Status::invalid_argument)?,
            unset: Vec::new(),
        };
        Operations::add_address(&context, session.caller, request).await?;
    }
    Ok(Redirect::to("/addresses").into_response())
}

pub(super) async fn doctor_page(session: Session) -> PageResult {
    let findings =
        Operations::diagnose(&session.context, session.caller.clone(), DiagnoseRequest {}).await?.findings;
    render(&DoctorPage { layout: Layout::new(&session, "/nodes").await, findings })
}
