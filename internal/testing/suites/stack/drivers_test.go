package stack_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errMine = errors.New("mine")

func message(id string) once.Message { return once.Message{Handler: "place", ID: id} }

func TestDriversPassAcceptance(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	for _, name := range []string{"otelsql", "otelsql_on_Connector", "wrapped"} { // the recipes have the others
		t.Run(name, func(t *testing.T) {
			runAcceptance(t, drivers[name], func(db *postgres.Store, appDB *sql.DB) consumer {
				return func(ctx context.Context, msg once.Message, handle acceptance.Handler) (string, error) {
					return once.Do(ctx, db.OnSQL(appDB), msg, func(ctx context.Context, tx *postgres.SQLTx) (string, error) {
						return handle(ctx, acceptance.OnSQL(tx.SQL))
					})
				}
			})
		})
	}
}

// inOwnTransaction runs body in a transaction that the caller begins, and commits it if body returns nil.
func inOwnTransaction(ctx context.Context, db *postgres.Store, handle *sql.DB, body func(*sql.Tx, *postgres.Tx) error) error {
	tx, err := handle.BeginTx(context.WithoutCancel(ctx), nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	joined := db.TxSQL(tx)
	if err := body(tx, joined); err != nil {
		return err
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	joined.Committed()
	return nil
}

// throughHandle is a store whose transactions are those of a handle.
type throughHandle struct {
	*postgres.Store
	handle    *sql.DB
	isCallers bool
}

func (s throughHandle) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	if s.isCallers {
		return inOwnTransaction(ctx, s.Store, s.handle, func(_ *sql.Tx, tx *postgres.Tx) error { return body(ctx, tx) })
	}
	return s.OnSQL(s.handle).InTx(ctx, func(ctx context.Context, tx *postgres.SQLTx) error { return body(ctx, tx.Tx) })
}

// Each statement of the store must work with each driver's arguments and results.
func TestDriversFollowTheContract(t *testing.T) {
	cases := storetest.Cases()
	random := cases[slices.IndexFunc(cases, func(c storetest.Case) bool { return c.String() == backendtest.RandomTransactions })]
	onEachDriver(t, func(t *testing.T, open opener) {
		if !strings.HasSuffix(t.Name(), "/pq") { // CI takes one driver that shares no code with pgx
			tier.Thorough(t)
		}
		for name, isCallers := range map[string]bool{"OnSQL": false, "TxSQL": true} {
			t.Run(name, func(t *testing.T) {
				random.Run(t, storetest.Harness{Rounds: 3, New: func(storetest.T) storetest.Opener {
					at := acceptance.NewPlace(t, acceptance.Postgres)
					handle := openHandle(t, open, urlOf(t, at))
					handle.SetMaxIdleConns(1)
					return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
						db, err := postgres.Open(ctx, at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: patience, Clock: o.Clock})
						return throughHandle{Store: db, handle: handle, isCallers: isCallers}, err
					}
				}})
			})
		}
	})
}

// A batch is sent as arrays. Other drivers than pgx need their text, and some write that into the statement.
func TestDriversKeepTheValuesOfABatch(t *testing.T) {
	var records []occurrence.Record
	for i, id := range []string{"NULL", `"a",b`, `\`, `\x41`, "{c}", "it's $1 -- ?", " ü "} {
		record := occurrence.Record{Trigger: "ship", IdempotencyID: id, Payload: fmt.Appendf(nil, "%q", id)}
		if i%2 == 1 { // so that there are NULLs between values
			record.OrderKey = id
			record.Priority = -i
		}
		records = append(records, record)
	}
	scope := countersign.DefaultScope()
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		s.registerTrigger(t)
		require.NoError(t, inOwnTransaction(t.Context(), s.db, s.handle, func(_ *sql.Tx, tx *postgres.Tx) error {
			for range 2 { // the second time they are duplicates
				_, err := tx.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: scope, Records: records})
				require.NoError(t, err)
			}
			page, err := tx.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: scope})
			require.NoError(t, err)
			var stored []occurrence.Record
			for _, job := range page.Occurrences[1:] {
				stored = append(stored, occurrence.Record{Trigger: job.Trigger, IdempotencyID: job.IdempotencyID, Payload: job.Payload, OrderKey: job.OrderKey, Priority: job.Priority})
			}
			assert.Equal(t, records, stored)
			return nil
		}))
	})
}

// A recorder is telemetry that lists what has ended, and inside of which operation.
type recorder struct{ ended []string }

func (r *recorder) Trace(context.Context) string { return "" }

func (r *recorder) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	return context.WithValue(ctx, r, op.Name), func(result countersign.Result) {
		r.ended = append(r.ended, fmt.Sprintf("%s %s in %v: duplicate %t, failed %t", op.Name, op.Kind, ctx.Value(r), result.Duplicate, result.Err != nil))
	}
}

// The store's own pool is the oracle.
func TestDriversHaveTheSameTelemetry(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		telemetry := &recorder{}
		s := newShop(t, open, postgres.Options{Telemetry: telemetry})
		s.registerTrigger(t)
		type handler = func(context.Context, *postgres.Tx) (int, error)
		observe := func(id string, deliver func(once.Message, handler) error) []string {
			telemetry.ended = nil
			for _, failure := range []error{errMine, nil, nil} {
				require.ErrorIs(t, deliver(message(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
					return 0, errors.Join(tx.Record(ctx, "ship", id, 1), failure)
				}), failure)
			}
			return telemetry.ended
		}
		want := observe("pool", func(m once.Message, handle handler) error {
			_, err := once.Do(t.Context(), s.db, m, handle)
			return err
		})
		require.Contains(t, want, "record jobs ship in handle message: duplicate false, failed false")
		assert.Equal(t, want, observe("OnSQL", func(m once.Message, handle handler) error {
			_, err := once.Do(t.Context(), s.db.OnSQL(s.handle), m, func(ctx context.Context, tx *postgres.SQLTx) (int, error) { return handle(ctx, tx.Tx) })
			return err
		}))
		assert.Equal(t, want, observe("TxSQL", func(m once.Message, handle handler) error {
			return inOwnTransaction(t.Context(), s.db, s.handle, func(_ *sql.Tx, tx *postgres.Tx) error {
				_, err := once.In(t.Context(), tx, m, func(ctx context.Context) (int, error) { return handle(ctx, tx) })
				return err
			})
		}))
	})
}

func TestCallerGoesOnAfterAFailedHandler(t *testing.T) {
	onEachDriver(t, func(t *testing.T, open opener) {
		s := newShop(t, open, postgres.Options{})
		for name, transact := range map[string]func(body func(*sql.Tx, *postgres.Tx) error) error{
			"TxSQL": func(body func(*sql.Tx, *postgres.Tx) error) error {
				return inOwnTransaction(t.Context(), s.db, s.handle, body)
			},
			"OnSQL": func(body func(*sql.Tx, *postgres.Tx) error) error {
				return s.db.OnSQL(s.handle).InTx(t.Context(), func(_ context.Context, tx *postgres.SQLTx) error { return body(tx.SQL, tx.Tx) })
			},
		} {
			var refused once.Result[int]
			require.NoError(t, transact(func(tx *sql.Tx, joined *postgres.Tx) (err error) {
				refused, err = once.In(t.Context(), joined, message(name), func(ctx context.Context) (int, error) {
					return 0, once.Refuse(exec(ctx, tx, insertOrder, insertOrder))
				})
				require.ErrorAs(t, err, new(*once.RefusedError), name)
				return exec(t.Context(), tx, insertOrder)
			}), name)
			assert.True(t, refused.AckSafe(), name)
			assert.Equal(t, 1, s.takeOrders(t), name)
		}
	})
}
