package ack

// A LimitedSource is a [Source] whose broker can stop delivering a message that nobody has acknowledged.
// It sets [Message].LastDelivery if it can tell.
//
// A broker also counts the deliveries that fail because the database is away. So a [Gate] and [Once] hold those: they extend
// them and try again. If the limit is known, they give a delivery back after [Options].MaxExtension. The next
// delivery follows within ten seconds, and the rest of the usual delay is added to the time for which they hold it.
// They receive no more messages while all places are taken by such deliveries. When they stop, they handle what the
// source has fetched instead of giving it back.
//
// The broker of any other source may have a limit too. During an outage, its deliveries therefore keep the usual,
// growing delay between them. The consumer spends that delay extending the delivery, and tries again every ten seconds.
// If Extend fails or the consumer stops, the message waits at the broker for the rest of the delay. A LimitedSource
// with the limit 0 gets its deliveries back at once instead, each with a delay of at most ten seconds.
//
// Giving a last delivery back would lose the message. So they hold it without a limit, and
// handle it again after the usual delay, with a higher ReceiveCount. If they stop first, they list it as
// [Exhausted]. Nothing helps if the process dies meanwhile, so they log a warning when they start.
type LimitedSource interface {
	Source

	// DeliveryLimit returns how often a message is delivered at most, 0 if there is no limit, or [UnknownLimit]. It is
	// called for each delivery, so it must not ask the broker.
	DeliveryLimit() int
}

// UnknownLimit is the DeliveryLimit of a [LimitedSource] that can't find out whether its broker has a limit.
const UnknownLimit = -1
