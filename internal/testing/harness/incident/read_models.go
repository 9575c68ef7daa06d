package incident

import (
	"fmt"
	"slices"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// Rebuild leaves three read models. In the tenant globex, the observer balances has handled all ten events, and
// balances-2 has handled four. The projection sales has not begun with its three owners.
func Rebuild(t testing.TB, db store.Backend) {
	t.Helper()
	check := func(_ any, err error) { require.NoError(t, err) }
	ctx := t.Context()
	log := eventlog.Log(countersign.Namespace{EventStore: "bank", Name: "globex"})
	check(db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "bank", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}))
	events := slices.Repeat([]eventlog.Event{{Type: "paid", Source: "account", Content: []byte("{}")}}, 10)
	check(db.AppendEvents(ctx, eventlog.AppendEvents{Sequence: log, Events: events}))
	for key, next := range map[eventlog.ObserverKey]uint64{
		{Sequence: log, Name: "balances"}: 10, {Sequence: log, Name: "balances-2"}: 4, projection.Key("sales"): 0,
	} {
		state, err := db.ClaimObserver(ctx, eventlog.ClaimObserver{Key: key, Holder: "h", Lease: eventlog.MaxLease})
		require.NoError(t, err)
		check(db.SaveObserver(ctx, eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: next}))
	}
	event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	for n := range 3 {
		check(db.CommitOwner(ctx, durable.Commit{Owner: fmt.Sprint("sale-", n), Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)}))
	}
}
