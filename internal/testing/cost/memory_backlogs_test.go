package cost_test

import (
	"context"
	"fmt"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

const documentBytes = 256 << 10

var (
	convertJob = occurrence.Define[string]("convert", occurrence.JobOptions{})
	reviewFlow = flow.Define[string, int]("review", flow.Options{})
)

// newDocument returns a text whose JSON has documentBytes.
func newDocument() string { return strings.Repeat("x", documentBytes-len(`""`)) }

// A backlog is work that waits for a runner of [memoryTable]. Each item has a payload of documentBytes.
type backlog struct {
	name string
	add  func(ctx context.Context, db *sqlite.Store, n, items int) error // adds item n
}

// keyOf returns the key of item n. The keys take turns, and each has perKey items.
func keyOf(n, items, perKey int) string { return fmt.Sprint("customer-", n%(items/perKey)) }

var (
	// nothingStored is for consumers, whose backlog is at the broker.
	nothingStored = backlog{"nothing", func(context.Context, *sqlite.Store, int, int) error { return nil }}

	waitingJobs = backlog{"jobs", func(ctx context.Context, db *sqlite.Store, _, _ int) error {
		return errorOf(convertJob.Record(ctx, db, newDocument(), nil))
	}}

	waitingFlows = backlog{"flows", func(ctx context.Context, db *sqlite.Store, n, _ int) error {
		return errorOf(reviewFlow.Start(ctx, db, newDocument(), &occurrence.RecordOptions{ID: fmt.Sprint(n)}))
	}}

	waitingRecords = backlog{"records", func(ctx context.Context, db *sqlite.Store, n, items int) error {
		return errorOf(db.CommitOwner(ctx, commitOfItem(n, items, documentBytes)))
	}}

	waitingValues = backlog{"values", func(ctx context.Context, db *sqlite.Store, n, items int) error {
		c := commitOfItem(n, items, 1)
		c.Latest = []durable.Latest{{Name: fmt.Sprint(n), Payload: payloadOfSize(documentBytes)}}
		return errorOf(db.CommitOwner(ctx, c))
	}}
)

func payloadOfSize(size int) durable.Payload {
	return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: make([]byte, size)}
}

// commitOfItem returns the commit of item n, with one event of this size. Each owner gets 20 items.
func commitOfItem(n, items, size int) durable.Commit {
	const perOwner = 20
	return durable.Commit{
		Owner: keyOf(n, items, perOwner), Create: true, ExpectedPosition: uint64(n / (items / perOwner)),
		Inbox: durable.Inbox{ID: fmt.Sprint(n)}, State: durable.Append(payloadOfSize(size)),
	}
}

func messagesOf(perKey int) backlog {
	return backlog{fmt.Sprint("messages-", perKey), func(ctx context.Context, db *sqlite.Store, n, items int) error {
		return relay.Send(ctx, db, relay.Message{Kind: "edited", Key: keyOf(n, items, perKey), Payload: make([]byte, documentBytes)})
	}}
}

func eventsOf(perSource int) backlog {
	return backlog{fmt.Sprint("events-", perSource), func(ctx context.Context, db *sqlite.Store, n, items int) error {
		if n == 0 {
			types := []eventlog.EventType{{ID: "edited", Schema: []byte("true")}}
			if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: types}); err != nil {
				return err
			}
		}
		event := eventlog.Event{Type: "edited", Source: keyOf(n, items, perSource), Content: []byte(`"` + newDocument() + `"`)}
		return errorOf(eventlog.NewClient(db, eventlog.Log(shop)).Append(ctx, event))
	}}
}
