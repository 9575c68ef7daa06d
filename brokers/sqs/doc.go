// Package sqs consumes from and publishes to Amazon SQS, through a client that you have created. It works with standard and
// FIFO queues.
//
// Start with [Source], which receives the messages of a queue for [ack.Once], and [New], which returns a [Publisher] for the
// outbox:
//
//	toOrders := func(relay.Publication) string { return "orders" } // a key's order also needs a FIFO queue
//	publisher := sqs.New(client, sqs.Options{Queue: toOrders}) // for app.Options or relay.New
//	source := sqs.Source(client, "orders", sqs.SourceOptions{})
//	err := ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
//
// You name a queue by its URL, or by its name, which needs the permission sqs:GetQueueUrl.
//
// SQS accepts only bodies that consist of XML characters and are not empty. Such a payload, JSON for example, is sent as it is.
// Any other payload is encoded, and marked with the attribute [HeaderEncoding]. A source returns the original bytes.
//
// The package was tested on ElasticMQ and on a model of the documented limits, not on AWS.
package sqs
