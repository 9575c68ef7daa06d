package differential

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStreamIsImportedOnEveryBackend(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		ctx := t.Context()
		host := durable.NewHost(db, savings, nil)
		stream := append(slices.Repeat([]any{deposited{2}}, 1200), withdrawn{400})
		rollBack := errors.New("roll back")
		require.ErrorIs(t, db.InTx(ctx, func(ctx context.Context, tx store.Tx) error {
			if err := durable.NewHost(tx, savings, nil).Import(ctx, "a", stream); err != nil {
				return err
			}
			return rollBack
		}), rollBack)
		_, _, err := host.State(ctx, "a")
		require.ErrorAs(t, err, new(*durable.UnknownOwnerError))

		var rivals sync.WaitGroup
		for _, length := range []int{7, 1201, 1100} {
			rivals.Go(func() { assert.NoError(t, durable.NewHost(db, savings, nil).Import(ctx, "a", stream[:length])) })
		}
		rivals.Wait()
		require.NoError(t, errorOf(bookSavings(ctx, db, "a", "1", deposited{1})))
		require.NoError(t, host.Import(ctx, "a", stream))
		assert.Equal(t, &durable.ImportConflictError{Owner: "a", Position: 1202}, host.Import(ctx, "a", append(stream, withdrawn{1})))
		balance, _, err := host.State(ctx, "a")
		require.NoError(t, err)
		assert.Equal(t, 2001, balance)

		projected := map[uint64]bool{}
		require.NoError(t, projection.NewTx(db, "all", func(_ context.Context, _ store.Tx, _ string, records []durable.Record) error {
			for _, r := range records {
				projected[r.Position] = true
			}
			return nil
		}, projection.Options{}).CatchUp(ctx))
		assert.Len(t, projected, 1202)
	})
}

func TestStreamOfManyBytesIsImportedOnEveryBackend(t *testing.T) {
	tier.Slow(t)
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		host := durable.NewHost(db, durable.Machine[int, int, string]{
			Version: 1,
			Apply:   func(size int, text string) int { return size + len(text) },
			Decide:  func(int, int) (d durable.Decision[string], err error) { return d, nil },
		}, nil)
		require.NoError(t, host.Import(t.Context(), "a", slices.Repeat([]string{strings.Repeat("a", 1<<20)}, 14)))
		size, _, err := host.State(t.Context(), "a")
		require.NoError(t, err)
		assert.Equal(t, 14<<20, size)
	})
}

func TestStreamIsRefusedByOwners(t *testing.T) {
	t.Parallel()
	db := openAny(t, "memory")
	ctx := t.Context()
	host := durable.NewHost(db, savings, nil)
	stream := []any{deposited{1}, deposited{2}}
	for _, owner := range []string{"closed", "erased", "acquired"} {
		require.NoError(t, host.Import(ctx, owner, stream[:1]))
	}
	require.NoError(t, errorOf(db.CloseOwner(ctx, durable.EndOwner{Owner: "closed", Operator: "ann"})))
	require.NoError(t, errorOf(db.EraseOwner(ctx, durable.EndOwner{Owner: "erased", Operator: "ann"})))
	require.NoError(t, errorOf(host.Acquire(ctx, "acquired")))
	require.NoError(t, errorOf(db.CreateOwner(ctx, durable.CreateOwner{Owner: "snapshot", Mode: durable.Snapshot})))
	for length := range 3 {
		assert.ErrorAs(t, host.Import(ctx, "closed", stream[:length]), new(*durable.ClosedError))
		assert.ErrorAs(t, host.Import(ctx, "erased", stream[:length]), new(*durable.ClosedError))
		assert.ErrorAs(t, host.Import(ctx, "acquired", stream[:length]), new(*durable.StaleFenceError))
		assert.ErrorAs(t, host.Import(ctx, "snapshot", stream[:length]), new(*durable.StateModeMismatchError))
	}
}

// deliverToSavings delivers a message until it is handled, as a broker would.
func deliverToSavings(t *testing.T, db *store.Database, id int, handle func(context.Context, store.Tx) (int, error)) int {
	for attempt := 1; ; attempt++ {
		answer, err := once.Do(t.Context(), db, once.Message{Handler: "savings", ID: fmt.Sprint(id), PublishedNow: true}, handle)
		if !errors.Is(err, countersign.ErrRetryable) || attempt == 10 {
			assert.NoError(t, err)
			return answer
		}
	}
}

func TestRivalCommandsReturnOnlyTheirOwnEvents(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		doubling := savings
		doubling.Decide = func(balance int, _ []any) (durable.Decision[any], error) {
			return durable.Decision[any]{Events: []any{deposited{balance + 1}}}, nil
		}
		returned := make([]int, 6)
		var rivals sync.WaitGroup
		for i := range returned {
			rivals.Go(func() {
				returned[i] = deliverToSavings(t, db, i, func(ctx context.Context, tx store.Tx) (cents int, err error) {
					host := durable.NewHost(tx, doubling, &durable.HostOptions{Create: true})
					_, events, err := host.HandleEvents(ctx, durable.Grant{Owner: "a"}, durable.Inbox{ID: fmt.Sprint(i % 4)}, nil)
					for _, event := range events {
						cents += event.(deposited).Cents
					}
					return cents, err
				})
			})
		}
		rivals.Wait()
		assert.ElementsMatch(t, []int{1, 2, 4, 8, 0, 0}, returned)
	})
}

// Each of two messages leaves one owner unchanged and deposits into the other, so they lock in opposite orders. Without
// the locks, both would see the first balance.
func TestUnchangedOwnerStaysLockedOnEveryBackend(t *testing.T) {
	onEachBackendOfAny(t, func(t *testing.T, db *store.Database) {
		owners := []string{"a", "b"}
		for _, owner := range owners {
			require.NoError(t, errorOf(bookSavings(t.Context(), db, owner, "first", deposited{1})))
		}
		seen := make([]int, 2)
		hasLocked := []chan struct{}{make(chan struct{}), make(chan struct{})}
		var rivals sync.WaitGroup
		for i := range owners {
			meet := sync.OnceFunc(func() {
				close(hasLocked[i])
				select {
				case <-hasLocked[1-i]:
				case <-time.After(200 * time.Millisecond): // some backends run one transaction at a time
				}
			})
			rivals.Go(func() {
				seen[i] = deliverToSavings(t, db, i, func(ctx context.Context, tx store.Tx) (balance int, err error) {
					looking := savings
					looking.Decide = func(state int, _ []any) (d durable.Decision[any], err error) {
						balance = state
						return d, nil
					}
					_, err = durable.NewHost(tx, looking, nil).Handle(ctx, durable.Grant{Owner: owners[i]}, durable.Inbox{ID: "look"}, nil)
					if !errors.Is(err, durable.ErrUnchanged) {
						return 0, err
					}
					meet()
					return balance, errorOf(bookSavings(ctx, tx, owners[1-i], "deposit", deposited{1}))
				})
			})
		}
		rivals.Wait()
		assert.ElementsMatch(t, []int{1, 2}, seen)
	})
}

func TestUnchangedOwnerInAReadOnlyTransaction(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	db := reuse.Postgres(t).Open()
	require.NoError(t, errorOf(bookSavings(ctx, db, "a", "1", deposited{1})))
	require.NoError(t, pgx.BeginTxFunc(ctx, db.Pool(), pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(own pgx.Tx) error {
		tx := db.Tx(own)
		for range 2 {
			assert.ErrorIs(t, errorOf(bookSavings(ctx, tx, "a", "2")), durable.ErrUnchanged)
		}
		return nil
	}))
}
