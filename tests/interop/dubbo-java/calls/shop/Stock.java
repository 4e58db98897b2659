package shop;

/** A second service for the same process. */
public interface Stock extends Cart {}
