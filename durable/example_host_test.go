package durable_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

// In these examples, order is the state of the machine, add its command, and added its
// event.
type (
	order struct{ Items []string }
	add   struct{ Item string }
	added struct{ Item string }
)

// payloadOf returns a message's body with the versions that its sender has given it.
func payloadOf(body string) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(body)}
}

// orderMachine accepts up to two items for each order.
var orderMachine = durable.Machine[order, add, added]{
	IDPrefix: "order-",
	Version:  1,
	Apply: func(o order, e added) order {
		o.Items = append(o.Items, e.Item)
		return o
	},
	Decide: func(o order, c add) (durable.Decision[added], error) {
		if len(o.Items) == 2 {
			return durable.Decision[added]{}, errors.New("the order is full")
		}
		return durable.Decision[added]{
			Events:  []added{{Item: c.Item}},
			Effects: []durable.EffectRequest{{Kind: "search.reindex"}}, // safe to repeat, so it needs no ID
		}, nil
	},
}

// Create a host on a store, acquire an owner, and handle a message. Acknowledge the
// message only after it was committed.
func ExampleHost() {
	ctx := context.Background()
	msg := struct {
		ID      string
		Payload durable.Payload
		Command add
		Ack     func()
	}{ID: "msg-1", Payload: payloadOf(`{"Item":"book"}`), Command: add{Item: "book"}, Ack: func() { fmt.Println("acknowledged") }}

	db := memory.New()
	orders := durable.NewHost(db, orderMachine, nil)
	auth, err := orders.Acquire(ctx, "order-42")
	if err != nil {
		log.Fatal(err)
	}
	res, err := orders.Handle(ctx, auth, durable.Inbox{ID: msg.ID, Fingerprint: durable.FingerprintPayload(msg.Payload), PublishedNow: true}, msg.Command)
	if err != nil {
		log.Fatal(err)
	}
	if res.AckSafe() {
		msg.Ack()
	}
	fmt.Println("position", res.Through)
	// Output:
	// acknowledged
	// position 1
}

// A message that is delivered again gets the position of its first commit, even after
// other commits. A refusal writes nothing. When somebody else acquires the owner, the
// previous grant ends.
func ExampleHost_Handle() {
	ctx := context.Background()
	orders := durable.NewHost(memory.New(), orderMachine, nil)
	auth, err := orders.Acquire(ctx, "order-42")
	if err != nil {
		log.Fatal(err)
	}
	handle := func(id, item string) {
		res, err := orders.Handle(ctx, auth, durable.Inbox{ID: id, Fingerprint: durable.FingerprintPayload(payloadOf(item)), PublishedNow: true}, add{Item: item})
		if stale, ok := errors.AsType[*durable.StaleFenceError](err); ok {
			fmt.Println(id, "stale:", stale.Current > stale.Fence)
		} else if refusal, ok := errors.AsType[*durable.RefusalError](err); ok {
			fmt.Println(id, "refused:", refusal.Err, errors.Is(err, countersign.ErrRefused))
		} else if err != nil {
			log.Fatal(err)
		} else {
			fmt.Println(id, "at", res.Through, "duplicate:", res.Duplicate)
		}
	}
	handle("msg-1", "book")
	handle("msg-2", "pen")
	handle("msg-1", "book") // redelivered: the order is full, but this is done
	handle("msg-3", "lamp")
	if _, err := orders.Acquire(ctx, "order-42"); err != nil {
		log.Fatal(err)
	}
	handle("msg-4", "lamp")
	// Output:
	// msg-1 at 1 duplicate: false
	// msg-2 at 2 duplicate: false
	// msg-1 at 1 duplicate: true
	// msg-3 refused: the order is full true
	// msg-4 stale: true
}

// In Snapshot mode, only the current state is stored. Each decision has one event,
// which is the complete new state.
func ExampleMachine_snapshot() {
	ctx := context.Background()
	counters := durable.NewHost(memory.New(), durable.Machine[int, int, int]{
		IDPrefix: "counter-",
		Version:  1,
		Mode:     durable.Snapshot,
		Decide: func(n, add int) (durable.Decision[int], error) {
			fmt.Println("now", n+add)
			return durable.Decision[int]{Events: []int{n + add}}, nil
		},
	}, nil)
	auth, err := counters.Acquire(ctx, "counter-visits")
	if err != nil {
		log.Fatal(err)
	}
	visits := map[string]int{"a": 0, "b": 1, "c": 3}
	for _, id := range []string{"a", "b", "b", "c"} {
		body := fmt.Append(nil, visits[id])
		if _, err := counters.Handle(ctx, auth, durable.Inbox{ID: id, Fingerprint: durable.FingerprintPayload(payloadOf(string(body))), PublishedNow: true}, visits[id]); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// now 0
	// now 1
	// now 4
}

// The second release of a machine renames a field of its event. It can still read the
// events of the first release.
func ExampleUpcast() {
	type addedV2 struct{ Article string }
	ctx := context.Background()
	db := memory.New()
	first := durable.NewHost(db, orderMachine, nil)
	second := durable.NewHost(db, durable.Machine[[]string, add, addedV2]{
		IDPrefix: "order-",
		Version:  2,
		Upcast: durable.Upcast[addedV2]{
			1: durable.From(func(old added) addedV2 { return addedV2{Article: old.Item} }),
		},
		Apply: func(articles []string, e addedV2) []string { return append(articles, e.Article) },
		Decide: func(articles []string, c add) (durable.Decision[addedV2], error) {
			fmt.Println("has", articles)
			return durable.Decision[addedV2]{Events: []addedV2{{Article: c.Item}}}, nil
		},
	}, nil)

	auth, err := first.Acquire(ctx, "order-42")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := first.Handle(ctx, auth, durable.Inbox{ID: "msg-1", Fingerprint: durable.FingerprintPayload(payloadOf("book")), PublishedNow: true}, add{Item: "book"}); err != nil {
		log.Fatal(err)
	}
	for _, id := range []string{"msg-2", "msg-3"} {
		if _, err := second.Handle(ctx, auth, durable.Inbox{ID: id, Fingerprint: durable.FingerprintPayload(payloadOf("pen")), PublishedNow: true}, add{Item: "pen"}); err != nil {
			log.Fatal(err)
		}
	}
	_, err = first.Handle(ctx, auth, durable.Inbox{ID: "msg-4", Fingerprint: durable.FingerprintPayload(payloadOf("lamp")), PublishedNow: true}, add{Item: "lamp"})
	fmt.Println(err)
	// Output:
	// has [book]
	// has [book pen]
	// durable: owner "order-42": event at position 2 has schema version 2 and codec version 1, which this host does not support
}

// Two processes handle messages of the same order, and neither of them acquires it. Both use the fence 0. If both decide at the same
// time, one of them reads the order again.
func ExampleHost_instances() {
	ctx := context.Background()
	db := memory.New() // the database that both processes use
	first := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
	second := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})

	grant := durable.Grant{Owner: "order-42"} // without Acquire
	res, err := first.Handle(ctx, grant, durable.Inbox{ID: "msg-1", Fingerprint: durable.FingerprintPayload(payloadOf("book")), PublishedNow: true}, add{Item: "book"})
	fmt.Println("position", res.Through, err)
	res, err = second.Handle(ctx, grant, durable.Inbox{ID: "msg-2", Fingerprint: durable.FingerprintPayload(payloadOf("pen")), PublishedNow: true}, add{Item: "pen"})
	fmt.Println("position", res.Through, err)
	res, err = first.Handle(ctx, grant, durable.Inbox{ID: "msg-2", Fingerprint: durable.FingerprintPayload(payloadOf("pen")), PublishedNow: true}, add{Item: "pen"}) // delivered again, to the other process
	fmt.Println("position", res.Through, res.Duplicate, err)
	// Output:
	// position 1 <nil>
	// position 2 <nil>
	// position 2 true <nil>
}

// The first release can already read what the second one will write. So both can run at the same time.
func ExampleUpcast_rollingDeploy() {
	type addedV2 struct{ Article string }
	ctx := context.Background()
	db := memory.New()

	machine := orderMachine // Version 1
	machine.Upcast = durable.Upcast[added]{
		2: durable.From(func(e addedV2) added { return added{Item: e.Article} }),
	}
	old := durable.NewHost(db, machine, &durable.HostOptions{Create: true})

	nextMachine := durable.Machine[[]string, add, addedV2]{
		IDPrefix: "order-",
		Apply:    func(articles []string, e addedV2) []string { return append(articles, e.Article) },
		Decide: func(articles []string, c add) (durable.Decision[addedV2], error) {
			fmt.Println("has", articles)
			return durable.Decision[addedV2]{Events: []addedV2{{Article: c.Item}}}, nil
		},
	}
	nextMachine.Version = 2
	nextMachine.Upcast = durable.Upcast[addedV2]{
		1: durable.From(func(e added) addedV2 { return addedV2{Article: e.Item} }),
	}
	next := durable.NewHost(db, nextMachine, &durable.HostOptions{Create: true})

	grant := durable.Grant{Owner: "order-42"}
	_, err := next.Handle(ctx, grant, durable.Inbox{ID: "msg-1", Fingerprint: durable.FingerprintPayload(payloadOf("book")), PublishedNow: true}, add{Item: "book"})
	fmt.Println(err)
	_, err = old.Handle(ctx, grant, durable.Inbox{ID: "msg-2", Fingerprint: durable.FingerprintPayload(payloadOf("pen")), PublishedNow: true}, add{Item: "pen"})
	fmt.Println(err)
	_, err = next.Handle(ctx, grant, durable.Inbox{ID: "msg-3", Fingerprint: durable.FingerprintPayload(payloadOf("lamp")), PublishedNow: true}, add{Item: "lamp"})
	fmt.Println(err)
	// Output:
	// has []
	// <nil>
	// <nil>
	// has [book pen]
	// <nil>
}

// A payment can arrive before its order. Decide returns a NotYet error then, and the
// payment is delivered again later.
func ExampleNotYet() {
	ctx := context.Background()
	payments := durable.NewHost(memory.New(), durable.Machine[string, string, string]{
		IDPrefix: "order-",
		Version:  1,
		Apply:    func(_, event string) string { return event },
		Decide: func(last, command string) (durable.Decision[string], error) {
			if command == "paid" && last != "placed" {
				return durable.Decision[string]{}, durable.NotYet(errors.New("no order"))
			}
			return durable.Decision[string]{Events: []string{command}}, nil
		},
	}, nil)
	auth, err := payments.Acquire(ctx, "order-42")
	if err != nil {
		log.Fatal(err)
	}
	for _, message := range []string{"paid", "placed", "paid"} {
		res, err := payments.Handle(ctx, auth, durable.Inbox{ID: message, Fingerprint: durable.FingerprintPayload(payloadOf(message)), PublishedNow: true}, message)
		fmt.Println(message, res.AckSafe(), errors.Is(err, countersign.ErrRetryable))
	}
	// Output:
	// paid false true
	// placed true false
	// paid true false
}

// With a fingerprint, another command under a used id is refused, and not taken for a redelivery.
func ExampleFingerprint() {
	orders := durable.NewHost(memory.New(), orderMachine, &durable.HostOptions{Create: true})
	for _, body := range []string{"book", "book", "lamp"} {
		inbox := durable.Inbox{ID: "msg-1", Fingerprint: durable.Fingerprint([]byte(body)), PublishedNow: true}
		res, err := orders.Handle(context.Background(), durable.Grant{Owner: "order-42"}, inbox, add{Item: body})
		fmt.Println(res.AckSafe(), err)
	}
	// Output:
	// true <nil>
	// true <nil>
	// false durable: owner "order-42": inbox id "msg-1" is known with other content
}

// The same bytes under another schema version are another message. A fingerprint without versions still matches.
func ExampleFingerprintPayload() {
	orders := durable.NewHost(memory.New(), orderMachine, &durable.HostOptions{Create: true})
	body := []byte("book")
	for _, fingerprint := range [][]byte{
		durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: body}),
		durable.Fingerprint(body), // from a process that has not switched yet
		durable.FingerprintPayload(durable.Payload{SchemaVersion: 2, CodecVersion: 1, Bytes: body}),
	} {
		res, err := orders.Handle(context.Background(), durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "msg-1", Fingerprint: fingerprint, PublishedNow: true}, add{Item: "book"})
		fmt.Println(res.Duplicate, err)
	}
	// Output:
	// false <nil>
	// true <nil>
	// false durable: owner "order-42": inbox id "msg-1" is known with other content
}
