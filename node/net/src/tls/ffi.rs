//! Safe wrappers for the OpenSSL functions that the `openssl` crate does not bind.
#![allow(unsafe_code)]

use foreign_types::{ForeignType as _, ForeignTypeRef as _};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkcs7::Pkcs7;
use openssl::pkcs12::Pkcs12;
use openssl::ssl::{SslContextBuilder, SslRef};
use openssl::stack::StackRef;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyParam;
use openssl::x509::{X509, X509Crl, X509StoreContext, X509StoreContextRef};
use openssl_sys as sys;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

type ChainCallback = unsafe extern "C" fn(*mut sys::X509_STORE_CTX, *mut c_void) -> c_int;
type ErrorCallback = unsafe extern "C" fn(c_int, *mut sys::X509_STORE_CTX) -> c_int;

unsafe extern "C" {
    fn SSL_CTX_set_cert_verify_callback(
        context: *mut sys::SSL_CTX,
        callback: ChainCallback,
        argument: *mut c_void,
    );
    fn X509_STORE_CTX_get0_untrusted(
        context: *const sys::X509_STORE_CTX,
    ) -> *mut sys::stack_st_X509;
    fn X509_STORE_set_verify_cb(store: *mut sys::X509_STORE, callback: ErrorCallback);
    fn X509_STORE_add_crl(store: *mut sys::X509_STORE, list: *mut sys::X509_CRL) -> c_int;
    fn X509_VERIFY_PARAM_add0_policy(
        parameters: *mut sys::X509_VERIFY_PARAM,
        policy: *mut sys::ASN1_OBJECT,
    ) -> c_int;
    fn PKCS12_mac_present(archive: *const sys::PKCS12) -> c_int;
    fn PKCS12_verify_mac(archive: *mut sys::PKCS12, password: *const c_char, len: c_int) -> c_int;
    fn PKCS12_unpack_authsafes(archive: *const sys::PKCS12) -> *mut sys::OPENSSL_STACK;
    fn PKCS12_unpack_p7data(safe: *mut sys::PKCS7) -> *mut sys::OPENSSL_STACK;
    fn PKCS12_unpack_p7encdata(
        safe: *mut sys::PKCS7,
        password: *const c_char,
        len: c_int,
    ) -> *mut sys::OPENSSL_STACK;
    fn PKCS12_SAFEBAG_free(bag: *mut c_void);
    fn i2d_PKCS12_SAFEBAG(bag: *const c_void, out: *mut *mut u8) -> c_int;
}

fn check(result: c_int) -> Result<(), ErrorStack> {
    if result > 0 { Ok(()) } else { Err(ErrorStack::get()) }
}

/// Takes the place of OpenSSL's verification in handshakes.
pub(super) trait VerifyPeer {
    /// The peer's own certificate is the first. The result is an `X509_V_*` code, which selects the
    /// alert.
    fn verify(connection: &SslRef, presented: &StackRef<X509>) -> c_int;
}

pub(super) fn verify_peers_with<V: VerifyPeer>(context: &mut SslContextBuilder) {
    unsafe extern "C" fn callback<V: VerifyPeer>(
        raw: *mut sys::X509_STORE_CTX,
        _: *mut c_void,
    ) -> c_int {
        let verify = AssertUnwindSafe(|| {
            // SAFETY: the context and its stack of certificates are valid until the callback
            // returns.
            let (context, presented) = unsafe {
                let presented = ptr::NonNull::new(X509_STORE_CTX_get0_untrusted(raw))?;
                (X509StoreContextRef::from_ptr(raw), StackRef::from_ptr(presented.as_ptr()))
            };
            Some(V::verify(context.ex_data(X509StoreContext::ssl_idx().ok()?)?, presented))
        });
        let code = catch_unwind(verify).ok().flatten().unwrap_or(sys::X509_V_ERR_UNSPECIFIED);
        // SAFETY: as above.
        unsafe { sys::X509_STORE_CTX_set_error(raw, code) };
        c_int::from(code == sys::X509_V_OK)
    }
    // SAFETY: the context is valid, and the callback does not use its argument.
    unsafe { SSL_CTX_set_cert_verify_callback(context.as_ptr(), callback::<V>, ptr::null_mut()) }
}

/// Ignores the dates, the path length and the unknown extensions of the last certificate of a path.
///
/// A trust anchor is not part of the path in RFC 5280 and in Java. OpenSSL reports these errors
/// only after it has found the anchor.
pub(super) fn exempt_anchor(store: &mut X509StoreBuilder) {
    const EXEMPT: [c_int; 4] = [
        sys::X509_V_ERR_CERT_HAS_EXPIRED,
        sys::X509_V_ERR_CERT_NOT_YET_VALID,
        sys::X509_V_ERR_PATH_LENGTH_EXCEEDED,
        sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION,
    ];
    unsafe extern "C" fn callback(is_ok: c_int, context: *mut sys::X509_STORE_CTX) -> c_int {
        // SAFETY: the context is valid until the callback returns.
        let context = unsafe { X509StoreContextRef::from_ptr(context) };
        let is_anchor = context
            .chain()
            .is_some_and(|path| path.len() > 1 && path.len() - 1 == context.error_depth() as usize);
        c_int::from(is_ok > 0 || (is_anchor && EXEMPT.contains(&context.error().as_raw())))
    }
    // SAFETY: the store is valid.
    unsafe { X509_STORE_set_verify_cb(store.as_ptr(), callback) }
}

pub(super) fn add_revocation_list(
    store: &mut X509StoreBuilder,
    list: &X509Crl,
) -> Result<(), ErrorStack> {
    // SAFETY: both are valid, and the store takes its own reference to the list.
    check(unsafe { X509_STORE_add_crl(store.as_ptr(), list.as_ptr()) })
}

/// Sets the initial policy set of RFC 5280 to `anyPolicy`.
pub(super) fn accept_any_policy(parameters: &mut X509VerifyParam) -> Result<(), ErrorStack> {
    // SAFETY: the parameters take ownership of a static object, which OpenSSL never frees.
    check(unsafe {
        X509_VERIFY_PARAM_add0_policy(
            parameters.as_ptr(),
            sys::OBJ_nid2obj(Nid::ANY_POLICY.as_raw()),
        )
    })
}

/// PKCS#12 derives different keys from an absent password and from an empty one.
fn raw_password(password: Option<&CStr>) -> (*const c_char, c_int) {
    password.map_or((ptr::null(), 0), |password| (password.as_ptr(), -1))
}

/// Succeeds if there is no MAC.
pub(super) fn verify_mac(archive: &Pkcs12, password: Option<&CStr>) -> Result<(), ErrorStack> {
    let (password, len) = raw_password(password);
    // SAFETY: the archive is valid, and the password is null or terminated.
    unsafe {
        if PKCS12_mac_present(archive.as_ptr()) == 0 {
            Ok(())
        } else {
            check(PKCS12_verify_mac(archive.as_ptr(), password, len))
        }
    }
}

/// The parts of an archive. Each has bags, and may be encrypted.
pub(super) fn safes(archive: &Pkcs12) -> Result<Vec<Pkcs7>, ErrorStack> {
    // SAFETY: the function returns null, or a new stack of new PKCS7 objects.
    unsafe {
        take_stack(PKCS12_unpack_authsafes(archive.as_ptr()), |safe| Pkcs7::from_ptr(safe.cast()))
    }
}

pub(super) fn is_encrypted(safe: &Pkcs7) -> bool {
    safe.type_().is_some_and(|kind| kind.nid() == Nid::PKCS7_ENCRYPTED)
}

/// The DER of each bag. Unlike `Pkcs12::parse2`, this keeps the attributes that say which
/// certificates are trusted.
pub(super) fn bags(safe: &Pkcs7, password: Option<&CStr>) -> Result<Vec<Vec<u8>>, ErrorStack> {
    let ((password, len), raw) = (raw_password(password), safe.as_ptr());
    // SAFETY: both functions check the type of the safe, and return null or a new stack of new
    // bags. Each bag is encoded into a buffer of the length that OpenSSL reported for it, and then
    // freed.
    unsafe {
        take_stack(
            if is_encrypted(safe) {
                PKCS12_unpack_p7encdata(raw, password, len)
            } else {
                PKCS12_unpack_p7data(raw)
            },
            |bag| {
                let mut der =
                    vec![0; usize::try_from(i2d_PKCS12_SAFEBAG(bag, ptr::null_mut())).unwrap_or(0)];
                if !der.is_empty() {
                    i2d_PKCS12_SAFEBAG(bag, &mut der.as_mut_ptr());
                }
                PKCS12_SAFEBAG_free(bag);
                der
            },
        )
    }
}

/// Frees a stack, and passes the ownership of its items to `take`.
///
/// # Safety
/// The stack is null, or the caller owns it and does not use it again.
unsafe fn take_stack<T>(
    stack: *mut sys::OPENSSL_STACK,
    take: impl Fn(*mut c_void) -> T,
) -> Result<Vec<T>, ErrorStack> {
    if stack.is_null() {
        return Err(ErrorStack::get());
    }
    // SAFETY: the stack is valid, and the indexes are within it.
    unsafe {
        let items = (0..sys::OPENSSL_sk_num(stack))
            .map(|index| take(sys::OPENSSL_sk_value(stack, index)))
            .collect();
        sys::OPENSSL_sk_free(stack);
        Ok(items)
    }
}
