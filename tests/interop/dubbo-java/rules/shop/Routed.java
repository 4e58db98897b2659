package shop;

/** The service of the generated rules. */
public interface Routed {
    void getCart(String argument);

    void putCart(String argument);
}
