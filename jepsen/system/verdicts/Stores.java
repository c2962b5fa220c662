import java.io.ByteArrayInputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;

/** Writes stores as keytool does. Each line of the given file has a path, a type, both passwords, and a PEM file for each entry. */
public class Stores {
    public static void main(String[] arguments) throws Exception {
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] fields = line.split("\t", -1);
            KeyStore store = KeyStore.getInstance(fields[1]);
            store.load(null, null);
            for (int i = 4; i < fields.length; i++) {
                add(store, "entry" + i, Files.readString(Path.of(fields[i])), fields[3]);
            }
            try (var out = Files.newOutputStream(Path.of(fields[0]))) {
                store.store(out, fields[2].toCharArray());
            }
        }
    }

    static void add(KeyStore store, String alias, String pem, String password) throws Exception {
        int start = pem.indexOf("-----BEGIN CERTIFICATE");
        var certificates = new ByteArrayInputStream(pem.substring(start).getBytes());
        Certificate[] chain = CertificateFactory.getInstance("X.509").generateCertificates(certificates).toArray(Certificate[]::new);
        if (start == 0) {
            store.setCertificateEntry(alias, chain[0]);
            return;
        }
        var encoded = new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem.split("-----")[2]));
        var key = KeyFactory.getInstance(chain[0].getPublicKey().getAlgorithm()).generatePrivate(encoded);
        store.setKeyEntry(alias, key, password.toCharArray(), chain);
    }
}
