package shop;

/** An API with a subclass and an exception that its interface does not mention. */
public interface Unlisted {
    Parcel ship() throws Refused;
}

class Parcel {
    Label label;
}

class Label {}

class Express extends Parcel {}

class Refused extends Exception {}

class Expired extends Refused {}
