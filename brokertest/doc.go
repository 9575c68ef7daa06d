// Package brokertest is the conformance suite for an [ack.Source] and a [relay.Publisher]. You need it only to connect a
// broker that has no package yet.
//
// Start with [Run], which you call in a test of your own. Its [Harness] returns an empty [Queue] for each case:
//
//	func TestConformance(t *testing.T) {
//		brokertest.Run(t, brokertest.Harness{New: func(t *testing.T) brokertest.Queue {
//			queue := newEmptyQueue(t) // on your broker
//			return brokertest.Queue{Publish: queue.publish, Source: queue.newSource}
//		}})
//	}
//
// The guide is docs/reference/brokers.md.
package brokertest
