use super::*;
use crate::security::scram::Credential;
use crate::security::{Secret, Security};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_protocol::time::Timestamp;
use proptest::prelude::*;

const USER: &str = "a,b=c";

fn with_user(user: &str, scram: Scram, salt: &[u8]) -> Security {
    let mut security = Security::default();
    let credential = Credential::new(
        scram,
        &scram.salt_password(&Secret::new("pencil"), salt, 4096),
        salt,
        4096,
    );
    security.set_credential(&credential.record(user)).unwrap();
    security
}

/// The authenticated user, or the reason in the audit log.
fn log_in(mechanism: Mechanism, user: &str, secret: &str) -> Result<String, String> {
    let mut listener = Listener::default();
    let security = with_user(USER, Scram::Sha512, b"salt");
    listener.add_plain_user(USER, &Secret::new("pencil"));
    let (mut client, mut message) = Client::start(
        Login { mechanism, user: user.to_owned(), secret: Secret::new(secret) },
        [1; 24],
    );
    let mut exchange = Exchange::First(mechanism);
    loop {
        let mut step = exchange.step(message.expose(), &listener, &security, |bytes| bytes.fill(2));
        if let Step::Verify { token, authorization_id } = &step {
            let verified = (token.expose() == b"pencil")
                .then(|| Verified { subject: USER.to_owned(), expires: Timestamp(1) });
            step =
                Step::after_verification(verified.ok_or("bad token".to_owned()), authorization_id);
        }
        match step {
            Step::Challenge { message: challenge, next } => {
                (message, exchange) = (client.step(challenge.as_bytes())?.unwrap(), next)
            }
            Step::Accepted { user, message, .. } => {
                return client.step(message.as_bytes())?.map_or(Ok(user), |_| panic!("not done"));
            }
            Step::Rejected { reason, .. } => return Err(reason),
            Step::Verify { .. } => unreachable!(),
        }
    }
}

#[test]
fn every_mechanism_accepts_the_right_secret_only() {
    for mechanism in [Mechanism::Plain, Mechanism::Scram(Scram::Sha512)] {
        assert_eq!(log_in(mechanism, USER, "pencil").as_deref(), Ok(USER));
        assert_eq!(log_in(mechanism, USER, "pencil "), Err("wrong password".to_owned()));
        assert_eq!(log_in(mechanism, "other", "pencil"), Err("unknown user".to_owned()));
    }
    assert_eq!(
        log_in(Mechanism::Scram(Scram::Sha256), USER, "pencil"),
        Err("unknown user".to_owned())
    );
    assert_eq!(log_in(Mechanism::OAuthBearer, "", "pencil").as_deref(), Ok(USER));
    assert_eq!(log_in(Mechanism::OAuthBearer, "", "pen"), Err("bad token".to_owned()));
}

#[test]
fn the_example_of_rfc_7677_is_accepted_in_its_own_exchange_only() {
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let security =
        with_user("user", Scram::Sha256, &STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap());
    let finish = |nonce: &str| {
        let transcript =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let exchange = Exchange::ScramProof {
            scram: Scram::Sha256,
            user: "user".into(),
            header: "n,,".into(),
            nonce: nonce.into(),
            transcript,
        };
        let proof = format!("c=biws,r={NONCE},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        exchange.step(proof.as_bytes(), &Listener::default(), &security, |_| {})
    };
    assert!(
        matches!(finish(NONCE), Step::Accepted { message, .. } if message == "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    );
    assert!(matches!(finish("rOprNGfwEbeRWgbNEkqOother"), Step::Rejected { .. }));
}

#[test]
fn a_client_rejects_a_server_that_does_not_know_its_credential() {
    let start = || {
        Client::start(
            Login {
                mechanism: Mechanism::Scram(Scram::Sha256),
                user: "u".into(),
                secret: Secret::new("p"),
            },
            [0; 24],
        )
        .0
    };
    let challenge =
        |nonce: &str, iterations: i32| format!("r={}x,s=c2FsdA==,i={iterations}", nonce.repeat(32));
    assert!(
        start().step(challenge("B", 4096).as_bytes()).is_err()
            && start().step(challenge("A", 1).as_bytes()).is_err()
    );
    for last in ["", "v=", "v=AAAA"] {
        let mut client = start();
        assert!(matches!(client.step(challenge("A", 4096).as_bytes()), Ok(Some(_))));
        assert!(client.step(last.as_bytes()).is_err());
    }
}

proptest! {
    #[test]
    fn arbitrary_messages_never_authenticate(parts in proptest::collection::vec(
        proptest::sample::select(&["n,", ",", "a=", "n=", "r=", "=2C", "=", "é", "\0", "\x01", "auth=Bearer ", "p=", "c=biws"][..]), 0..12,
    )) {
        for mechanism in Mechanism::ALL {
            let step = Exchange::First(mechanism).step(parts.concat().as_bytes(), &Listener::default(), &Security::default(), |_| {});
            prop_assert!(matches!(step, Step::Rejected { .. } | Step::Verify { .. }), "{step:?}");
        }
    }
}
