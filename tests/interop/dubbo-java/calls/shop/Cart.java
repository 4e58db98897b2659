package shop;

import com.google.protobuf.StringValue;

/** Each method replies with the provider's port and the key of the service that was called. */
public interface Cart {
    StringValue get(StringValue request);

    StringValue put(StringValue request);
}
