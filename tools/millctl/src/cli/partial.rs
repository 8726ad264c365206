//! Warns on standard error when a listing may be incomplete because of the user's permissions.

use millrace_client::{Client, ClientError};

use super::connect::is_permission_error;
use super::output::note;

/// A request that succeeds only for a user who may see everything.
const FULL_ACCESS_PROBE: &str = "/troubles?format=json&limit=1";

/// Prints a note if the listing may be incomplete.
pub(super) async fn hint(client: &Client, is_empty: bool) {
    if client.is_logged_in() {
        if is_empty {
            note(
                "no results, or none that this user may see; check with `millctl acl explain \
                 USER describe RESOURCE`",
            );
        }
        return;
    }
    let response = client.observe(FULL_ACCESS_PROBE).await;
    if let Err(ClientError::Broker { code, .. } | ClientError::Refused { code, .. }) = response
        && is_permission_error(code)
    {
        note(
            "showing only what anonymous clients may see; authenticate with --credentials, \
             MILLRACE_CREDENTIALS, or MILLRACE_USER and MILLRACE_PASSWORD",
        );
    }
}
