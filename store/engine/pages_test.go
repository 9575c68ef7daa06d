package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var shop = countersign.Namespace{EventStore: "shop", Name: "eu"}

// A page ends at its size. No event behind it is lost, whatever the filter leaves out.
func TestLargePagesLoseNoEvent(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		name       string
		a, b, tags int // bytes of the contents of both types, and the number of tags
		filter     eventlog.Filter
		want       int
	}{
		{"excluded events are large", 1, 1 << 20, 0, eventlog.Filter{Source: "s", EventTypes: []string{"a"}}, 20},
		{"one of two types is large", 1 << 20, 1, 0, eventlog.Filter{EventTypes: []string{"a", "b"}}, 40},
		{"everything is as large as a page allows", 500_000, 500_000, 0, eventlog.Filter{}, 40},
		{"excluded events with the same tag are large", 1, 1 << 20, 3, eventlog.Filter{Tags: []eventlog.Tag{{Name: "t0", Value: "v"}}, EventTypes: []string{"a"}}, 20},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := memory.New()
			_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{
				{ID: "a", Schema: []byte("true")}, {ID: "b", Schema: []byte("true")},
			}})
			require.NoError(t, err)
			var tags []eventlog.Tag
			for i := range c.tags {
				tags = append(tags, eventlog.Tag{Name: fmt.Sprint("t", i), Value: "v"})
			}
			content := func(n int) []byte { return fmt.Appendf(nil, `"%s"`, bytes.Repeat([]byte("x"), n)) }
			for range 20 { // more than two pages
				_, err := db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: []eventlog.Event{
					{Type: "a", Source: "s", Content: content(c.a), Tags: tags}, {Type: "b", Source: "s", Content: content(c.b), Tags: tags},
				}})
				require.NoError(t, err)
			}
			got := 0
			for _, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: eventlog.Log(shop), Filter: c.filter}) {
				require.NoError(t, err)
				got++
			}
			assert.Equal(t, c.want, got)
		})
	}
}

// A repeater is a database whose first DeleteAll meets another transaction: it begins again.
type repeater struct {
	driver.Driver
	met bool
}

type repeatedTx struct {
	driver.Tx
	db *repeater
}

var errMet = errors.New("another transaction")

func (r *repeater) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	for {
		err := r.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, &repeatedTx{tx, r}) })
		if !errors.Is(err, errMet) {
			return err
		}
	}
}

func (t *repeatedTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if !t.db.met {
		t.db.met = true
		return 0, errMet
	}
	return t.Tx.DeleteAll(ctx, table, key...)
}

func TestNamespaceIsDroppedInARepeatedTransaction(t *testing.T) {
	db := engine.New(&repeater{Driver: engine.DriverOf(memory.New().Store)}, engine.Options{BusyTimeout: time.Minute})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := db.DropNamespace(ctx, shop)
	require.NoError(t, err)
}
