package reserved

// FeedStore is the event store that has the feed of owners. Its namespace is no tenant's.
const FeedStore = "countersign:feeds"
