import java.util.regex.Pattern;

/** CLASS or CLASS.METHOD, in which `*` matches any text. */
record Selector(String text) {
    /** The name is CLASS.METHOD, optionally followed by the number of one of the method's clusters in brackets. */
    boolean matches(String name) {
        String glob = Pattern.quote(text).replace("*", "\\E.*\\Q");
        return name.matches(glob + "([.\\[].*)?");
    }
}
