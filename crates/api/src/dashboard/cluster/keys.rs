//! The forms that rotate the certificate authority and the password of volume backups.

use temps_wire::proto::{RotateCaRequest, RotateVolumeKeyRequest, VolumeKeyStatus, VolumeKeyStatusRequest};

use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;

form! {
    pub(super) struct RotateCa() {} => Button::danger("Rotate CA")
}

impl Action for RotateCa {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if session.state_for_admin()?.authorities.next.is_some() {
            return Err(Refusal::outdated("a rotation of the CA has already begun"));
        }
        Ok(Some(Question::new("Begin to replace the cluster's certificate authority").detail(
            "A new CA is created, and both are trusted until you finish the rotation. Before that, you must run \
             the CLI once on each computer and replace all API tokens. A rotation cannot be undone.",
        )))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        session.call(Operations::rotate_ca, RotateCaRequest { finish: false }).await?;
        Ok(Done::new("A new CA was created. The old one is trusted too until you finish the rotation."))
    }
}

form! {
    pub(super) struct FinishCaRotation(began_ms: &u64) {
        began_ms: u64 = Field::hidden(*began_ms),
    } => Button::danger("Finish rotation")
}

impl Action for FinishCaRotation {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if session.state_for_admin()?.authorities.next.as_ref().map(|ca| ca.created_at) != Some(self.began_ms)
        {
            return Err(Refusal::outdated("this rotation of the CA has already been finished"));
        }
        let question = Question::new("Stop using the cluster's old certificate authority");
        Ok(Some(question.detail("Clients that trust only the old CA can no longer connect.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        session.call(Operations::rotate_ca, RotateCaRequest { finish: true }).await?;
        Ok(Done::new("The rotation is finished: the cluster uses only the new CA."))
    }
}

form! {
    pub(super) struct RotateVolumeKey(key: &VolumeKeyStatus) {
        id: u64 = Field::hidden(key.id),
    } => Button::danger("Rotate password")
}

impl Action for RotateVolumeKey {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let key = session.call(Operations::get_volume_key_status, VolumeKeyStatusRequest {}).await?;
        if key.id != self.id {
            return Err(Refusal::outdated("the password of the volume backups has been changed meanwhile"));
        }
        let question = Question::new("Change the password of all volume backups");
        Ok(Some(question.detail("The current password will no longer open them.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let key = session.call(Operations::rotate_volume_key, RotateVolumeKeyRequest {}).await?;
        Ok(Done::new(match key.pending.is_empty() {
            true => "The volume backups have a new password.",
            false => {
                "The volume backups are getting a new password. The places that still lack it are listed below."
            }
        }))
    }
}
