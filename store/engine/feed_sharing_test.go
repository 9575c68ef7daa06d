package engine_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	feedLatency = time.Millisecond       // of a read, and of the beginning of a transaction
	feedPolling = 250 * time.Millisecond // as on a server without notices
)

// A feedDriver is a distant database without notices. The answer of a read takes a while, so it can be outdated.
type feedDriver struct {
	driver.Driver
	reads, transactions atomic.Int64
	nextStall           atomic.Int64                                // the nanoseconds for which the next transaction hangs
	afterRead           atomic.Pointer[func(context.Context) error] // replaces the latency of each read
}

func (d *feedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	d.reads.Add(1)
	if err := d.Driver.Read(ctx, reads...); err != nil {
		return err
	}
	if afterRead := d.afterRead.Load(); afterRead != nil {
		return (*afterRead)(ctx)
	}
	time.Sleep(feedLatency)
	return nil
}

func (d *feedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	d.transactions.Add(1)
	time.Sleep(feedLatency + time.Duration(d.nextStall.Swap(0)))
	return d.Driver.Transact(ctx, body)
}

func (*feedDriver) Watch(context.Context, func(string)) (time.Duration, error) {
	return feedPolling, nil
}

// A feedBench has two processes on one database. The reader hears nothing of the commits of the other one.
type feedBench struct {
	*testing.T
	driver *feedDriver
	reader engine.Store
	other  engine.Store
	owners int
}

func onFeedBench(t *testing.T, test func(b *feedBench)) {
	synctest.Test(t, func(t *testing.T) {
		other := memory.New().Store
		d := &feedDriver{Driver: engine.DriverOf(other)}
		reader := engine.New(d, engine.Options{BusyTimeout: time.Minute, Remote: true})
		b := &feedBench{T: t, driver: d, reader: reader, other: other}
		b.createOwner(reader)
		b.read(0)
		time.Sleep(time.Minute)
		d.reads.Store(0)
		d.transactions.Store(0)
		test(b)
	})
}

// createOwner returns the id of a new owner. The nth owner gets the number n-1 in the feed.
func (b *feedBench) createOwner(s engine.Store) string {
	b.owners++
	owner := fmt.Sprint("owner-", b.owners)
	_, err := s.CommitOwner(b.Context(), durable.Commit{
		Owner: owner, Create: true, Inbox: durable.Inbox{ID: "first"},
		State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
	})
	assert.NoError(b, err)
	return owner
}

func (b *feedBench) read(from uint64) (owners []string) {
	for move, err := range projection.Moves(b.Context(), b.reader, from) {
		assert.NoError(b, err)
		owners = append(owners, move.Owner)
	}
	return owners
}

// await returns how long the reader waits for a number of the feed.
func (b *feedBench) await(from uint64) time.Duration {
	began := time.Now()
	assert.NoError(b, b.reader.AwaitEvents(b.Context(), eventlog.AwaitEvents{Sequence: projection.Feed(), From: from}))
	return time.Since(began)
}

// inOrder starts some callers, each when those before it are blocked. It returns when all have ended.
func inOrder(callers int, call func(i int)) {
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() { call(i) })
		synctest.Wait()
	}
	running.Wait()
}

func TestWaitsShareOneLookAndOneNumbering(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		b.createOwner(b.other)
		inOrder(10, func(int) { assert.Equal(b, 2*feedLatency, b.await(1)) })
		assert.EqualValues(b, 1, b.driver.reads.Load())
		assert.EqualValues(b, 1, b.driver.transactions.Load())
	})
}

func TestReadsShareALookAndGetTheirOwnPages(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		b.createOwner(b.other)
		b.createOwner(b.other)
		owners := b.read(0)
		require.Len(b, owners, 3)
		b.driver.reads.Store(0)
		froms := []uint64{2, 1, 1, 2, 0}
		inOrder(len(froms), func(i int) { assert.Equal(b, owners[froms[i]:], b.read(froms[i])) })
		assert.EqualValues(b, 3, b.driver.reads.Load(), "two looks, and the page of the last caller")
	})
}

func TestReadFindsACommitThatALookUnderWayHasMissed(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		inOrder(2, func(i int) {
			if i == 0 {
				assert.Empty(b, b.read(1))
				return
			}
			owner := b.createOwner(b.other)
			assert.Equal(b, []string{owner}, b.read(1))
		})
	})
}

func TestWaitIsNotAheadOfAnOlderLook(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		b.read(1)
		b.createOwner(b.other)
		b.createOwner(b.other)
		tail, err := b.other.ReadTail(b.Context(), eventlog.ReadTail{Sequence: projection.Feed()})
		require.NoError(b, err)
		assert.Equal(b, feedLatency, b.await(tail.Last))
	})
}

func TestWaitReliesOnAQuietLookOnlyBrieflyAndUntilANotice(t *testing.T) {
	cases := map[string]struct {
		meanwhile func(b *feedBench)
		want      time.Duration
	}{
		"without a notice": {func(b *feedBench) { b.createOwner(b.other) }, feedPolling + 2*feedLatency},
		"with a notice":    {func(b *feedBench) { b.createOwner(b.reader) }, 2 * feedLatency},
		"later": {func(b *feedBench) {
			b.createOwner(b.other)
			time.Sleep(10 * time.Millisecond)
		}, 2 * feedLatency},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			onFeedBench(t, func(b *feedBench) {
				b.read(1)
				c.meanwhile(b)
				assert.Equal(b, c.want, b.await(1))
			})
		})
	}
}

func TestBusyFeedIsPolledSooner(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		for range 2 {
			b.createOwner(b.other)
			b.read(0)
		}
		b.read(0)
		b.createOwner(b.other)
		assert.Less(b, b.await(3), feedPolling/5)
	})
}

func TestLookThatHangsHoldsUpOthersOnlyBriefly(t *testing.T) {
	cases := map[string]struct{ timeout, want time.Duration }{
		"until its context ends": {100 * time.Millisecond, 100*time.Millisecond + feedLatency},
		"for an hour":            {time.Hour, 250*time.Millisecond + feedLatency},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			onFeedBench(t, func(b *feedBench) {
				b.driver.afterRead.Store(new(func(ctx context.Context) error {
					b.driver.afterRead.Store(nil)
					<-ctx.Done()
					return store.CheckContext(ctx)
				}))
				began := time.Now()
				inOrder(5, func(i int) {
					if i > 0 {
						assert.Len(b, b.read(0), 1)
						assert.Equal(b, c.want, time.Since(began))
						assert.Len(b, b.read(0), 1)
						assert.LessOrEqual(b, time.Since(began), c.want+2*feedLatency, "the next read doesn't wait again")
						return
					}
					ctx, cancel := context.WithTimeout(b.Context(), c.timeout)
					defer cancel()
					_, err := b.reader.ReadTail(ctx, eventlog.ReadTail{Sequence: projection.Feed()})
					assert.ErrorIs(b, err, context.DeadlineExceeded)
				})
			})
		})
	}
}

func TestNumberingThatHangsHoldsUpOthersOnlyForSeconds(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		owner := b.createOwner(b.other)
		b.driver.nextStall.Store(int64(30 * time.Second))
		var hanging sync.WaitGroup
		defer hanging.Wait()
		hanging.Go(func() { assert.Equal(b, []string{owner}, b.read(1)) })
		time.Sleep(time.Second)
		began := time.Now()
		assert.Equal(b, []string{owner}, b.read(1))
		assert.Less(b, time.Since(began), 5*time.Second)
	})
}

// claimObservers returns the saves that move the cursors of some new observers past the first owner.
func (b *feedBench) claimObservers(n int) []eventlog.SaveObserver {
	saves := make([]eventlog.SaveObserver, n)
	for i := range saves {
		key := projection.Key(fmt.Sprint(i))
		state, err := b.reader.ClaimObserver(b.Context(), eventlog.ClaimObserver{Key: key, Holder: "a"})
		require.NoError(b, err)
		saves[i] = eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: 1}
	}
	return saves
}

func TestCursorsShareACommitAndGetTheirOwnVerdicts(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		saves := b.claimObservers(5)
		saves[1].Fence--
		saves[2].Next = 2
		saves[3].Key = projection.Key("dropped")
		saves = append(saves, saves[0]) // a repetition after an unknown outcome
		wantErrs := map[int]any{
			1: new(*eventlog.StaleObserverError), 2: new(*eventlog.AheadError), 3: new(*eventlog.UnknownObserverError),
		}
		b.driver.transactions.Store(0)
		inOrder(len(saves), func(i int) {
			state, err := b.reader.SaveObserver(b.Context(), saves[i])
			if want, isRefused := wantErrs[i]; isRefused {
				assert.ErrorAs(b, err, want)
				return
			}
			assert.NoError(b, err)
			assert.Equal(b, saves[i].Key, state.Key)
			assert.EqualValues(b, 1, state.Next)
		})
		assert.EqualValues(b, 1, b.driver.transactions.Load())
		for i, want := range []uint64{1, 0, 0, 0, 1} {
			state, err := b.other.ReadObserver(b.Context(), projection.Key(fmt.Sprint(i)))
			require.NoError(b, err)
			assert.Equal(b, want, state.Next, i)
		}
	})
}

func TestCursorThatHangsHoldsUpOthersOnlyBriefly(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		const stall = 30 * time.Second
		saves := b.claimObservers(3)
		b.driver.nextStall.Store(int64(stall))
		began := time.Now()
		inOrder(len(saves), func(i int) {
			for range 2 {
				state, err := b.reader.SaveObserver(b.Context(), saves[i])
				assert.NoError(b, err)
				assert.EqualValues(b, 1, state.Next)
			}
		})
		assert.Equal(b, 250*time.Millisecond+2*feedLatency, time.Since(began))

		time.Sleep(stall)
		b.driver.transactions.Store(0)
		inOrder(len(saves), func(i int) {
			_, err := b.reader.SaveObserver(b.Context(), saves[i])
			assert.NoError(b, err)
		})
		assert.EqualValues(b, 1, b.driver.transactions.Load(), "the cursors share a commit again")
	})
}

// An outsideStore is a backend with transactions, on any driver.
type outsideStore struct{ engine.Store }

func (s outsideStore) InTx(ctx context.Context, body func(context.Context, engine.Tx) error) error {
	return engine.InTx(ctx, s.Store, body)
}

func TestProjectionGetsItsRecordsWhateverTheProcessHasCached(t *testing.T) {
	onFeedBench(t, func(b *feedBench) {
		var got []uint64
		apply := func(_ context.Context, _ engine.Tx, _ string, records []durable.Record) error {
			for _, r := range records {
				got = append(got, r.Position)
			}
			return nil
		}
		quiet := projection.Options{Logger: slog.New(slog.DiscardHandler)}
		rows := projection.NewTx(outsideStore{b.reader}, "rows", apply, quiet)
		position := uint64(1)
		commit := func(s engine.Store) {
			_, err := s.CommitOwner(b.Context(), durable.Commit{
				Owner: "owner-1", ExpectedPosition: position, Inbox: durable.Inbox{ID: fmt.Sprint(position)},
				State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
			})
			require.NoError(b, err)
			position++
		}
		for _, writers := range [][]engine.Store{nil, {b.reader}, {b.reader, b.reader}, {b.other}, {b.reader, b.other}} {
			for _, writer := range writers {
				commit(writer)
			}
			require.NoError(b, rows.CatchUp(b.Context()))
		}
		assert.Equal(b, []uint64{1, 2, 3, 4, 5, 6, 7}, got)
	})
}
