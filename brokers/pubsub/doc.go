// Package pubsub consumes from and publishes to Google Cloud Pub/Sub, through a client that you have created.
//
// Start with [Source], which receives the messages of a subscription for [ack.Once], and [New], which returns a [Publisher]
// for the outbox:
//
//	toOrders := func(relay.Publication) string { return "orders" } // one topic keeps a key's order
//	publisher := pubsub.New(client, pubsub.Options{Topic: toOrders}) // for app.Options or relay.New
//	source := pubsub.Source(client, "orders", pubsub.SourceOptions{})
//	err := ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
//
// You name a topic or a subscription by its id in the client's project, or by its full name, such as
// "projects/shop/topics/orders".
//
// Sources and publishers make single requests, and don't use the client's Subscriber and Publisher. So nothing extends a delivery
// beyond the limit that you have set, a failure pauses no ordering key, and there is nothing that you have to stop.
//
// The package was tested on pstest and on a model of the documented limits, not on Google Cloud.
package pubsub
