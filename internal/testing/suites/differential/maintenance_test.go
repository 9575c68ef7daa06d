package differential

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/require"
)

// anotherProcess returns a handle that shares only the database with db.
func anotherProcess(db storetest.Backend, opts engine.Options) engine.Store {
	opts.BusyTimeout = time.Minute
	return engine.New(engine.DriverOf(engineOf(db)), opts)
}

// A crashingDriver commits some transactions, and no more.
type crashingDriver struct {
	driver.Driver
	left int
}

func (d *crashingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if d.left == 0 {
		return &store.UnavailableError{Reason: "the process has crashed"}
	}
	d.left--
	return d.Driver.Transact(ctx, body)
}

func crashingProcess(db storetest.Backend, transactions int, opts engine.Options) engine.Store {
	opts.BusyTimeout = time.Minute
	return engine.New(&crashingDriver{engine.DriverOf(engineOf(db)), transactions}, opts)
}

var tenant = countersign.Namespace{EventStore: "default", Name: "tenant"}

func registerNote(t *testing.T, db engine.Store) {
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: tenant.EventStore, Types: []eventlog.EventType{{ID: "note", Schema: []byte("true")}}})
	require.NoError(t, err)
}

// notes returns an append of n events about a person, or about nobody.
func notes(person string, n int) eventlog.AppendEvents {
	req := eventlog.AppendEvents{Sequence: eventlog.Log(tenant)}
	for range n {
		req.Events = append(req.Events, eventlog.Event{Type: "note", Source: "of " + person, Subject: person, Content: fmt.Appendf(nil, `{"name":%q}`, person)})
	}
	return req
}

func exportOf(t *testing.T, db engine.Store) string {
	var b bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), db, &b))
	return b.String()
}

func brokenRules(t *testing.T, db engine.Store) (rules []string) {
	violations, err := storeadmin.Verify(t.Context(), db, nil)
	require.NoError(t, err)
	for _, v := range violations {
		rules = append(rules, v.Rule)
	}
	return rules
}

func errorOf[T any](_ T, err error) error { return err }

func requireUnusable(t *testing.T, err error) {
	t.Helper()
	require.ErrorAs(t, err, new(*store.UnusableError))
}
