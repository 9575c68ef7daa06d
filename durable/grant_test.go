package durable_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

func TestAcquireRefuses(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	_, err := durable.NewHost(h.tap, h.tally.machine(durable.Snapshot), nil).Acquire(t.Context(), "o")
	if e := mustBe[*durable.IdentityConflictError](t, err, countersign.ErrRefused); e.Kind != durable.OwnerIdentity {
		t.Fatalf("got %+v", e)
	}
	_, err = h.Acquire(t.Context(), "")
	mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed)
	if _, err := h.tap.AdvanceFence(t.Context(), durable.AdvanceFence{Owner: "o", Fence: countersign.MaxInteger}); err != nil {
		t.Fatal(err)
	}
	_, err = h.Acquire(t.Context(), "o") // no fence is left
	mustBe[*durable.FenceDidNotAdvanceError](t, err, countersign.ErrRefused)
}

// After an unknown outcome, the next fence is greater, whether or not it was given.
func TestAcquireAfterUnknownOutcomes(t *testing.T) {
	for _, c := range []struct {
		name       string
		carriedOut bool
		lost       int
		fence      uint64 // 0: it stays unknown
	}{{"before", false, 2, 2}, {"after", true, 2, 4}, {"always", true, 4, 0}} {
		t.Run(c.name, func(t *testing.T) {
			h := newTallyHost(t, durable.EventHistory, nil)
			tried := 0
			h.tap.onAdvance = func(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
				if tried++; tried > c.lost {
					return h.tap.Store.AdvanceFence(ctx, req)
				}
				if c.carriedOut {
					_, _ = h.tap.Store.AdvanceFence(ctx, req)
				}
				return durable.Head{}, lost("advance fence")
			}
			auth, err := h.Acquire(t.Context(), "o")
			if auth.Fence != c.fence {
				t.Fatalf("got %+v, %v", auth, err)
			}
			if c.fence == 0 {
				mustBe[*durable.UnknownOutcomeError](t, err, countersign.ErrUnknownOutcome)
				return
			}
			h.auth = auth
			h.must(t, "m1", 1)
		})
	}
}

// The store's time is part of the fence. So one that was given before a backup was restored is not
// given again.
func TestFenceFollowsTheStoresTime(t *testing.T) {
	medium := memory.NewMedium()
	host := durable.NewHost(memory.Open(medium), (&tally{}).machine(durable.EventHistory), nil)
	before := time.Now().UnixMicro()
	first, err := host.Acquire(t.Context(), "o")
	if err != nil || int64(first.Fence) < before {
		t.Fatalf("got %+v, %v", first, err)
	}
	second, err := host.Acquire(t.Context(), "o")
	if err != nil || second.Fence <= first.Fence {
		t.Fatalf("got %+v, %v", second, err)
	}
}

func TestAcquireRepeatsACreationOfUnknownOutcome(t *testing.T) {
	h := newTallyHost(t, durable.EventHistory, nil)
	n := 0
	h.tap.onCreate = func(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
		head, err := h.tap.Store.CreateOwner(ctx, req)
		if n++; n <= 2 {
			return durable.Head{}, lost("create owner")
		}
		return head, err
	}
	auth, err := h.Acquire(t.Context(), "new")
	if err != nil || auth.Fence != 1 || n != 3 {
		t.Fatalf("got %+v, %v after %d", auth, err, n)
	}
}

// Eight goroutines over two hosts get eight fences, and the greatest one writes.
func TestAcquireRaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		medium := memory.NewMedium()
		hosts := make([]*durable.Host[*int, int, int], 2)
		for i := range hosts {
			hosts[i] = durable.NewHost(opened(medium), (&tally{}).machine(durable.EventHistory), &durable.HostOptions{Attempts: 100})
		}
		auths := make([]durable.Grant, 8)
		var wg sync.WaitGroup
		for i := range auths {
			wg.Go(func() {
				var err error
				if auths[i], err = hosts[i%2].Acquire(t.Context(), "o"); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		slices.SortFunc(auths, func(a, b durable.Grant) int { return int(a.Fence) - int(b.Fence) })
		for i, auth := range auths {
			if auth.Fence != uint64(i)+1 {
				t.Fatalf("fences %v", auths)
			}
			_, err := hosts[i%2].Handle(t.Context(), auth, delivery(fmt.Sprint("m", i)), 1)
			if last := i == len(auths)-1; last && err != nil || !last && !errors.Is(err, countersign.ErrRefused) {
				t.Fatalf("fence %d: %v", auth.Fence, err)
			}
		}
	})
}

// With a fence from somewhere else, an owner can be created by its first commit, but not by a
// command that is refused.
func TestFirstCommitCreatesTheOwner(t *testing.T) {
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		store := opened(memory.NewMedium())
		grant := durable.Grant{Owner: "o", Fence: 9}
		strict := durable.NewHost(store, (&tally{}).machine(mode), nil)
		_, err := strict.Handle(t.Context(), grant, durable.Inbox{ID: "m1"}, 1)
		mustBe[*durable.UnknownOwnerError](t, err, countersign.ErrRefused)
		host := durable.NewHost(store, (&tally{}).machine(mode), &durable.HostOptions{Create: true})
		for i, id := range []string{"m1", "m2", "m1"} {
			res, err := host.Handle(t.Context(), grant, durable.Inbox{ID: id}, 1)
			if err != nil || res.Duplicate != (i == 2) {
				t.Fatalf("%s: got %+v, %v", id, res, err)
			}
		}
		_, err = host.Handle(t.Context(), durable.Grant{Owner: "o", Fence: 8}, durable.Inbox{ID: "m3"}, 1)
		mustBe[*durable.StaleFenceError](t, err, countersign.ErrRefused)
		if img, err := durable.Recover(t.Context(), store, "o"); err != nil || img.Fence != 9 || img.Mode != mode || len(img.Inbox) != 2 {
			t.Fatalf("got %+v, %v", img, err)
		}
	}
}
