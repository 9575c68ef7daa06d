// Package receiver is the loop that ack.Gate and ack.Once share. It receives deliveries within a limit of concurrency, and decides when
// each is handled, extended, tried again in the process, or given back. It also brings them to an end when the consumer stops.
//
// It touches the source and its deliveries, and never a database: what must be stored, it asks of a [Handler]. It can't import package
// ack, which imports it. So [Run] takes the types of ack's messages and deliveries as parameters, and learns the rest from a [Message].
//
// A delivery goes this way:
//
//  1. It takes one of the places, of which there are as many as the concurrency allows (loop.go).
//  2. If its consumer and its broker need no help with it, it is handled once, and that is all. Otherwise it is [Held].
//  3. It waits for its turn among those of its order key (turn.go), and is extended meanwhile (held.go).
//  4. It is tried until the broker has an answer, or is left to the broker's timeout (hold.go). An outage has rules of
//     its own if the source doesn't tell its limit of deliveries (silence.go).
package receiver
