//! Renames a key in a transaction, and starts over if another client has changed it meanwhile.

use raftkv_client::{AsyncClient, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let kv = AsyncClient::from_env()?;
    while let Some(draft) = kv.get("draft").await? {
        let publish =
            kv.transaction().if_unchanged("draft", draft.revision).update("published", &draft.value).remove("draft");
        if publish.await?.held {
            println!("published {}", draft.text());
        }
    }
    Ok(())
}
