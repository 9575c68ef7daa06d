package projection_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	silently = projection.Options{Logger: slog.New(slog.DiscardHandler)}

	// rowLog stands for the user's table, since it commits with the transaction. It has a [row] for each news.
	rowLog = eventlog.Log(countersign.Namespace{EventStore: "test", Name: "rows"})
)

type row struct{ Positions []int }

type pagedStore[T store.Backend] interface {
	projection.TxBackend[T]
	store.Backend
}

// newRows returns a projection into rowLog. check sees each page after it was written, and can fail it.
func newRows[T store.Backend](
	t *testing.T, db pagedStore[T], check func(context.Context, []projection.News) error,
) *projection.Projection {
	return newRowsWith(t, db, silently, check)
}

// newRowsWith is [newRows] with options.
func newRowsWith[T store.Backend](
	t *testing.T, db pagedStore[T], o projection.Options, check func(context.Context, []projection.News) error,
) *projection.Projection {
	types := []eventlog.EventType{{ID: "row", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "test", Types: types})
	require.NoError(t, err)
	return projection.NewTxPages(db, "rows", func(ctx context.Context, tx T, page []projection.News) error {
		req := eventlog.AppendEvents{Sequence: rowLog}
		for _, news := range page {
			var r row
			for _, record := range news.Records {
				r.Positions = append(r.Positions, int(record.Position))
			}
			content, _ := json.Marshal(r)
			req.Events = append(req.Events, eventlog.Event{Type: "row", Source: news.Owner, Content: content})
		}
		if _, err := tx.AppendEvents(ctx, req); err != nil || check == nil {
			return err
		}
		return check(ctx, page)
	}, o)
}

// erased is the count of an owner whose erasure was applied.
const erased = -1

// countRows returns the records of each owner, and checks that records and erasures were applied once and in order.
func countRows(t *testing.T, db eventlog.Reader) map[string]int {
	counts := map[string]int{}
	for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: rowLog}) {
		require.NoError(t, err)
		var r row
		require.NoError(t, json.Unmarshal(e.Content, &r))
		require.NotEqual(t, erased, counts[e.Source], e.Source)
		if len(r.Positions) == 0 {
			counts[e.Source] = erased
		}
		for _, position := range r.Positions {
			counts[e.Source]++
			require.Equal(t, counts[e.Source], position, e.Source)
		}
	}
	return counts
}

// seed creates owners with some records each, and returns their counts.
func seed(t *testing.T, db durable.Store, prefix string, owners, records int, text string) map[string]int {
	counts := map[string]int{}
	for n := range owners {
		owner := fmt.Sprint(prefix, n)
		for done := 0; done < records; done += 500 {
			commit(t, db, owner, done, slices.Repeat([]string{text}, min(500, records-done))...)
		}
		counts[owner] = records
	}
	return counts
}

func erase(t *testing.T, db durable.Operations, owner string) {
	_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: owner, Operator: "ann"})
	require.NoError(t, err)
}

func hasOwner(page []projection.News, owner string) bool {
	return slices.ContainsFunc(page, func(n projection.News) bool { return n.Owner == owner })
}

func attemptsOf(t *testing.T, db eventlog.Observers, name string) map[string]int {
	aside, err := db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: projection.Key(name)})
	require.NoError(t, err)
	attempts := map[string]int{}
	for _, p := range aside {
		attempts[p.Source] = p.Attempts
	}
	return attempts
}

// runInBackground runs a projection until the test ends.
func runInBackground(t *testing.T, p *projection.Projection) {
	done := make(chan error, 1)
	go func() { done <- p.Run(t.Context()) }()
	t.Cleanup(func() { assert.ErrorIs(t, <-done, context.Canceled) })
}

func inBubble(t *testing.T, name string, test func(t *testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func TestPagesAreBounded(t *testing.T) {
	for name, c := range map[string]struct {
		owners, records, bytes int
		timePerRecord          time.Duration
		largest, pages         int // largest leaves out the first page
	}{
		"many owners":     {owners: 2100, records: 1, largest: 1000, pages: 5},
		"a long history":  {owners: 1, records: 4500, largest: 1000, pages: 7},
		"large records":   {owners: 12, records: 2, bytes: 400 << 10, largest: 2, pages: 14},
		"a huge record":   {owners: 3, records: 1, bytes: 2 << 20, largest: 1, pages: 3},
		"a slow function": {owners: 150, records: 10, timePerRecord: time.Millisecond, largest: 4, pages: 370},
	} {
		inBubble(t, name, func(t *testing.T) {
			db := memory.New()
			want := seed(t, db, "a", c.owners, c.records, strings.Repeat("x", c.bytes))
			var sizes []int
			require.NoError(t, newRows(t, db, func(_ context.Context, page []projection.News) error {
				size := 0
				for _, news := range page {
					size += len(news.Records)
				}
				sizes = append(sizes, size)
				time.Sleep(time.Duration(size) * c.timePerRecord)
				return nil
			}).CatchUp(t.Context()))
			assert.Equal(t, want, countRows(t, db))
			assert.Equal(t, c.largest, slices.Max(sizes[1:]))
			assert.LessOrEqual(t, len(sizes), c.pages)
		})
	}
}

func TestFailedPageBlamesOnlyTheOwnerThatFailsAlone(t *testing.T) {
	for name, fail := range map[string]func(ctx context.Context) error{
		"error":   func(context.Context) error { return errors.New("no") },
		"panic":   func(context.Context) error { panic("no") },
		"goexit":  func(context.Context) error { runtime.Goexit(); return nil },
		"timeout": func(ctx context.Context) error { <-ctx.Done(); return nil },
	} {
		inBubble(t, name, func(t *testing.T) {
			db := countersigntest.Memory(t).Open() // its clock stands still, so nothing is retried
			want := seed(t, db, "a", 50, 2, "")
			failures := 0
			// A function that hangs holds the store's write lock for half of the lease. The observer may save its
			// cursor just then, and that save must not run into its own time limit.
			options := silently
			options.Lease = 8 * time.Second
			rows := newRowsWith(t, db, options, func(ctx context.Context, page []projection.News) error {
				assert.Empty(t, countersign.CauseOf(ctx))
				if !hasOwner(page, "a7") {
					return nil
				}
				failures++
				return fail(ctx)
			})
			require.NoError(t, rows.CatchUp(t.Context()))
			commit(t, db, "a7", 2, "")
			commit(t, db, "a8", 2, "")
			require.NoError(t, rows.CatchUp(t.Context()))

			delete(want, "a7")
			want["a8"]++
			assert.Equal(t, want, countRows(t, db))
			assert.Equal(t, map[string]int{"a7": 1}, attemptsOf(t, db, "rows"))
			assert.Equal(t, 2, failures, "an owner that is set aside is in no further page")
		})
	}
}

func TestLongHistoryIsNotBlamedForTheSizeOfItsPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		want := seed(t, db, "a", 1, 3000, "")
		require.NoError(t, newRows(t, db, func(_ context.Context, page []projection.News) error {
			if len(page[0].Records) > 50 {
				return errors.New("too many parameters")
			}
			return nil
		}).CatchUp(t.Context()))
		assert.Equal(t, want, countRows(t, db))
		assert.Empty(t, attemptsOf(t, db, "rows"))
	})
}

// The first lost reply hands the owner to a delivery, and the second one hits a page of that delivery.
func TestDeliveryResumesAfterAPageWhoseReplyWasLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		test := countersigntest.Memory(t)
		db := test.Open()
		want := seed(t, db, "a", 1, 1000, "")
		lostReplies, records := 0, 0
		require.NoError(t, newRows(t, db, func(_ context.Context, page []projection.News) error {
			records += len(page[0].Records)
			if len(page[0].Records) > runner.SmallPageItems && lostReplies < 2 {
				lostReplies++
				test.FailCommits(countersigntest.LostReply)
			}
			return nil
		}).CatchUp(t.Context()))
		require.Equal(t, 2, lostReplies)
		assert.Equal(t, want, countRows(t, db))
		assert.Equal(t, 1000, records, "the function gets no committed record again")
		assert.Empty(t, attemptsOf(t, db, "rows"))
	})
}

// Each fault hits each commit of a run in turn, and then a new process finishes the work.
func TestPagesSurviveFaultsOfCommits(t *testing.T) {
	const commits = 9 // both projections together make at least so many
	for _, fault := range []countersigntest.Fault{
		countersigntest.Unavailable, countersigntest.LostReply, countersigntest.KilledBefore, countersigntest.KilledAfter,
	} {
		for at := range commits {
			inBubble(t, fmt.Sprint("fault ", fault, " at ", at), func(t *testing.T) {
				test := countersigntest.Memory(t)
				db := test.Open()
				want := seed(t, db, "a", 10, 7, "")
				erase(t, db, "a3")
				want["a3"] = erased
				snapshot := durable.Replace(durable.Payload{SchemaVersion: 1, CodecVersion: 1})
				_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "s", Create: true, Inbox: durable.Inbox{ID: "1"}, State: snapshot})
				require.NoError(t, err)
				rows := newRows(t, db, nil)
				test.FailCommits(append(make([]countersigntest.Fault, at), fault)...)
				_ = rows.CatchUp(t.Context())
				_ = projection.New(db, "entities", entityOf, silently).CatchUp(t.Context())

				test.Advance(time.Hour)
				db = test.Open()
				require.NoError(t, newRows(t, db, nil).CatchUp(t.Context()))
				require.NoError(t, projection.New(db, "entities", entityOf, silently).CatchUp(t.Context()))
				assert.Equal(t, want, countRows(t, db))
				assertEntities(t, db, want)
				for _, name := range []string{"rows", "entities"} {
					c, err := projection.Read(t.Context(), db, name, "s")
					require.NoError(t, err)
					assert.EqualValues(t, 1, c.Through)
				}
			})
		}
	}
}

// A wrappedTx is a user's wrapper of a transaction, which counts the checkpoints.
type wrappedTx struct {
	*memory.Tx
	port.Carrier // has no port, like the transaction of an adapter
	saves        *int
}

func (tx wrappedTx) SaveCheckpoint(ctx context.Context, req projection.SaveCheckpoint) error {
	*tx.saves++
	return tx.Tx.SaveCheckpoint(ctx, req)
}

// interrupted runs something between the reads of the first page and its transaction.
type interrupted struct {
	*memory.Store
	before func()
	saves  *int // if it is set, the transactions are wrapped
}

func (s *interrupted) InTx(ctx context.Context, body func(context.Context, store.Tx) error) error {
	if before := s.before; before != nil {
		s.before = nil
		before()
	}
	return s.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		if s.saves != nil {
			return body(ctx, wrappedTx{tx, port.Pass(nil), s.saves})
		}
		return body(ctx, tx)
	})
}

func TestPageIsCheckedWhenItIsSaved(t *testing.T) {
	for name, c := range map[string]struct {
		change func(t *testing.T, db *memory.Store)
		want   []string
	}{
		"an erasure": {func(t *testing.T, db *memory.Store) { erase(t, db, "a0") }, []string{"a0: 0", "a1: 2"}},
		"another checkpoint": {func(t *testing.T, db *memory.Store) {
			save := projection.SaveCheckpoint{Projection: "rows", Owner: "a0"}
			save.Checkpoint.Through = 1
			require.NoError(t, db.SaveCheckpoint(t.Context(), save))
		}, []string{"a0: 1", "a1: 2"}},
		"another fence": {func(t *testing.T, db *memory.Store) {
			held, err := db.ReadObserver(t.Context(), projection.Key("rows"))
			require.NoError(t, err)
			_, err = db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: held.Key, Holder: held.Holder})
			require.NoError(t, err)
		}, nil},
	} {
		for _, isWrapped := range []bool{false, true} {
			inBubble(t, fmt.Sprint(name, ", wrapped: ", isWrapped), func(t *testing.T) {
				db := memory.New()
				seed(t, db, "a", 2, 2, "")
				transactions := &interrupted{Store: db, before: func() { c.change(t, db) }}
				if isWrapped {
					transactions.saves = new(int)
				}
				both, err := store.AnyWith(db, transactions)
				require.NoError(t, err)
				_ = newRows(t, both, nil).CatchUp(t.Context())
				var got []string
				for e, err := range eventlog.Events(t.Context(), db, eventlog.ReadEvents{Sequence: rowLog}) {
					require.NoError(t, err)
					var r row
					require.NoError(t, json.Unmarshal(e.Content, &r))
					got = append(got, fmt.Sprint(e.Source, ": ", len(r.Positions)))
				}
				assert.ElementsMatch(t, c.want, got)
			})
		}
	}
}

func TestAdapterGetsPagesToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &interrupted{Store: memory.New(), saves: new(int)}
		want := seed(t, db, "a", 20, 1, "")
		require.NoError(t, newRows(t, db, func(_ context.Context, page []projection.News) error {
			assert.Len(t, page, 20)
			return nil
		}).CatchUp(t.Context()))
		assert.Equal(t, want, countRows(t, db))
		assert.Equal(t, 20, *db.saves)
	})
}

func TestMalformedPagesAreRefused(t *testing.T) {
	db := memory.New()
	apply := func(context.Context, *memory.Tx, []projection.News) error { return nil }
	for _, p := range []*projection.Projection{
		nil,
		projection.NewTxPages(nil, "rows", apply, silently),
		projection.NewTxPages(db, "", apply, silently),
		projection.NewTxPages(db, "rows", nil, silently),
		projection.NewTxPages(db, "rows", apply, projection.Options{Concurrency: -1}),
	} {
		assert.ErrorIs(t, p.CatchUp(t.Context()), countersign.ErrMalformed)
		assert.ErrorIs(t, p.WaitCaughtUp(t.Context()), countersign.ErrMalformed)
	}
}
