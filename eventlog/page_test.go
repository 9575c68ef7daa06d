package eventlog_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var pageCopies = eventlog.Sequence{Namespace: shop.Namespace, Name: "copies"}

// A pageCopier is an observer that writes the numbers of each page in its transaction.
type pageCopier struct {
	*eventlog.Observer
	sizes []int // of all pages, also those that failed
}

// newPageCopier returns a copier that calls check for each event, after it has written the page.
func (w *world) newPageCopier(check func(context.Context, eventlog.Delivery) error) *pageCopier {
	c := &pageCopier{}
	var err error
	c.Observer, err = eventlog.NewTxPageObserver(w.store, func(ctx context.Context, tx *memory.Tx, page []eventlog.Delivery) error {
		c.sizes = append(c.sizes, len(page))
		req := eventlog.AppendEvents{Sequence: pageCopies}
		for _, d := range page {
			req.Events = append(req.Events, eventlog.Event{Type: d.Type, Source: d.Source, Content: fmt.Append(nil, d.Number)})
		}
		_, err := tx.AppendEvents(ctx, req)
		for i := 0; i < len(page) && err == nil; i++ {
			err = check(ctx, page[i])
		}
		return err
	}, eventlog.ObserverOptions{Name: w.key.Name, Sequence: shop, PageSize: eventlog.MaxPageLimit})
	require.NoError(w, err)
	return c
}

// copied returns the numbers that a pageCopier has committed.
func (w *world) copied() (numbers []int) {
	for e, err := range eventlog.Events(w.Context(), w.store, eventlog.ReadEvents{Sequence: pageCopies}) {
		require.NoError(w, err)
		numbers = append(numbers, content(e.Event))
	}
	return numbers
}

func TestPageNeverWaitsToFill(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b", "a")
		c := w.newPageCopier(w.handle)
		stop := w.run(c.Observer)
		synctest.Wait()
		w.append("b")
		synctest.Wait()
		assert.Equal(t, []int{0, 1, 2, 3}, w.copied())
		require.ErrorIs(t, stop(), context.Canceled)
		assert.Equal(t, []int{3, 1}, c.sizes)
	})
}

func TestPagesAreBoundedByCount(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.appendMany(slices.Repeat([]string{"a", "b"}, 750))
		c := w.newPageCopier(w.handle)
		require.NoError(t, c.CatchUp(t.Context()))
		assert.Equal(t, []int{32, 256, 1000, 212}, c.sizes)
	})
}

func TestPagesAreBoundedByBytes(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		for _, kib := range []int{400, 400, 400, 1500, 1, 1} {
			event := eventlog.Event{Type: "happened", Source: "a", Content: []byte(`"` + strings.Repeat("x", kib<<10) + `"`)}
			_, err := eventlog.NewClient(w.store, shop).Append(t.Context(), event)
			require.NoError(t, err)
		}
		c := w.newPageCopier(w.handle)
		require.NoError(t, c.CatchUp(t.Context()))
		assert.Equal(t, []int{2, 1, 1, 2}, c.sizes)
	})
}

func TestPagesAreBoundedByTime(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.appendMany(slices.Repeat([]string{"a"}, 44))
		c := w.newPageCopier(func(context.Context, eventlog.Delivery) error {
			time.Sleep(time.Millisecond)
			return nil
		})
		require.NoError(t, c.CatchUp(t.Context()))
		assert.Equal(t, []int{32, 4, 4, 4}, c.sizes)
	})
}

func TestPagesShrinkWhileOtherWritesWait(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.appendMany(slices.Repeat([]string{"a"}, 64))
		c := w.newPageCopier(func(context.Context, eventlog.Delivery) error {
			time.Sleep(10 * time.Microsecond)
			return nil
		})
		stop := w.run(c.Observer)
		synctest.Wait()
		w.append("b") // waits for the first page
		time.Sleep(2 * time.Second)
		w.appendMany(slices.Repeat([]string{"a"}, 64))
		time.Sleep(time.Second)
		require.ErrorIs(t, stop(), context.Canceled)
		assert.Equal(t, []int{32, 16, 16, 1, 64}, c.sizes)
	})
}

// The handler ignores the end of its context, and so would commit an incomplete page.
func TestSlowPageIsRepeatedWithoutBlame(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.append("a", "b", "c")
		c := w.newPageCopier(func(ctx context.Context, d eventlog.Delivery) error {
			assert.Equal(t, 1, d.Attempt)
			select {
			case <-time.After(2 * time.Second):
			case <-ctx.Done():
			}
			return nil
		})
		began := time.Now()
		require.NoError(t, c.CatchUp(t.Context()))
		assert.Equal(t, (1+3*2)*time.Second, time.Since(began))
		assert.Equal(t, []int{3, 1, 1, 1}, c.sizes)
		assert.Equal(t, []int{0, 1, 2}, w.copied())
	})
}

func TestFailedPageStopsOnlyTheFailingSource(t *testing.T) {
	for name, fail := range map[string]func(context.Context) error{
		"error":                 func(context.Context) error { return errors.New("a bug") },
		"error of another call": func(context.Context) error { return &eventlog.StaleObserverError{} },
		"panic":                 func(context.Context) error { panic("a bug") },
		"Goexit":                func(context.Context) error { runtime.Goexit(); return nil },
		"hang":                  func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		t.Run(name, func(t *testing.T) {
			virtually(t, func(t *testing.T, w *world) {
				w.append("a", "bad", "a", "bad", "b")
				c := w.newPageCopier(func(ctx context.Context, d eventlog.Delivery) error {
					assert.Equal(t, "{}", string(d.Content))
					clear(d.Content)
					if d.Source == "bad" {
						return fail(ctx)
					}
					return nil
				})
				require.NoError(t, c.CatchUp(t.Context()))
				assert.Equal(t, []int{5, 1, 1, 1, 1}, c.sizes)
				assert.Equal(t, []int{0, 2, 4}, w.copied())
				assert.Equal(t, 1, w.partition("bad").Attempts)
				assert.Zero(t, w.partition("a"))
			})
		})
	}
}

func TestRetriedPartitionCatchesUpInPages(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.appendMany(slices.Repeat([]string{"a"}, 8))
		c := w.newPageCopier(func(_ context.Context, d eventlog.Delivery) error {
			if (d.Number == 0 || d.Number == 3) && d.Attempt == 1 {
				return errors.New("not yet")
			}
			return nil
		})
		for _, want := range [][]int{{8, 1}, {1, 7, 1, 1, 1}, {1, 4}} {
			c.sizes = nil
			require.NoError(t, c.CatchUp(t.Context()))
			assert.Equal(t, want, c.sizes)
			time.Sleep(time.Minute)
		}
		assert.Equal(t, []int{0, 1, 2, 3, 4, 5, 6, 7}, w.copied())
		assert.Zero(t, w.partition("a"))
	})
}

func TestPagePassesOnOnlyItsTenant(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		c := w.newPageCopier(func(ctx context.Context, _ eventlog.Delivery) error {
			assert.Empty(t, countersign.CauseOf(ctx))
			assert.Equal(t, datasubject.Label{Tenant: datasubject.HashTenant("shop", "eu")}, datasubject.Of(ctx))
			return nil
		})
		ctx := countersign.WithDataSubject(countersign.WithCause(t.Context(), "job/1"), "ann")
		w.append("a", "b")
		require.NoError(t, c.CatchUp(ctx))
		w.append("a")
		require.NoError(t, c.CatchUp(ctx))
		assert.Equal(t, []int{2, 1}, c.sizes)
	})
}

func TestPageHasErasedEventsWithoutTheirContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys, medium := memory.New(), memory.NewMedium()
		w := newWorldOn(t, memory.OpenWith(medium, &memory.Options{Keys: keys}), nil)
		for _, person := range []string{"ann", "bob"} {
			event := eventlog.Event{Type: "happened", Source: person, Subject: person, Content: []byte("7")}
			_, err := eventlog.NewClient(w.store, shop).Append(t.Context(), event)
			require.NoError(t, err)
		}
		require.NoError(t, keys.DestroySubjectKey(t.Context(), "ann"))
		time.Sleep(2 * time.Minute)
		var seen []string
		c := w.newPageCopier(func(_ context.Context, d eventlog.Delivery) error {
			seen = append(seen, fmt.Sprintf("%s %v", d.Content, d.Erased))
			return nil
		})
		require.NoError(t, c.CatchUp(t.Context()))
		assert.Equal(t, []string{"null true", "7 false"}, seen)
		assert.NoError(t, eventlog.WaitCaughtUp(t.Context(), memory.Open(medium), w.key), "the wait needs no keys")
	})
}

// The tenant is erased between two pages of events that the observer has read already.
func TestNoPageCommitsAfterItsNamespaceIsDropped(t *testing.T) {
	virtually(t, func(t *testing.T, w *world) {
		w.appendMany(slices.Repeat([]string{"a"}, 100))
		stop := w.run(w.newPageCopier(func(context.Context, eventlog.Delivery) error {
			time.Sleep(time.Millisecond)
			return nil
		}).Observer)
		synctest.Wait()
		_, err := w.store.DropNamespace(t.Context(), shop.Namespace)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		assert.ErrorAs(t, stop(), new(*eventlog.IncarnationError))
		assert.Empty(t, w.copied())
	})
}
