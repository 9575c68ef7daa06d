package differential

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	leavingSeller = "acme" // its sales never end
	salesOfOthers = 4
	racePatience  = 2 * time.Minute
)

var stayingSellers = []string{"acme-north", "acm"}

// A sale is the payload of all jobs in a sellersRace.
type sale struct {
	Seller string
	Number int
}

func (s sale) id(of string) string { return fmt.Sprint(of, "/", s.Seller, "/", s.Number) }

func (s sale) inQueue() *occurrence.RecordOptions {
	return &occurrence.RecordOptions{Scope: sellerNamespace(s.Seller).Scope(), ID: fmt.Sprint(s.Number)}
}

func sellerNamespace(seller string) countersign.Namespace {
	return countersign.Namespace{EventStore: "market", Name: seller}
}

var (
	perSeller     = []*occurrence.Limit{occurrence.NewLimit("seller", occurrence.LimitOptions{Concurrency: 2, PerKey: true})}
	nextSale      = occurrence.Define[sale]("sale", occurrence.JobOptions{Limits: perSeller})
	saleMail      = occurrence.Define[sale]("mail", occurrence.JobOptions{Limits: perSeller}).WithLimitKey(func(s sale) string { return s.Seller })
	saleReview    = occurrence.Define[sale]("review", occurrence.JobOptions{})
	salePayout    = flow.Define[sale, string]("payout", flow.Options{})
	saleApproval  = flow.Define[sale, string]("approval", flow.Options{})
	errUnapproved = flow.NewError("unapproved")
)

// effectsOfSale are what the outside world sees of each sale.
var effectsOfSale = []string{"mail", "review given up", "transfer", "refund", "published sale", "published mail"}

// A sellersRace keeps the books outside of the store.
type sellersRace struct {
	t *testing.T

	mu       sync.Mutex
	effects  map[string]bool
	isErased bool
}

func (r *sellersRace) note(effect string, s sale) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.effects[s.id(effect)] = true
	assert.False(r.t, r.isErased && s.Seller == leavingSeller, "%s has happened after the erasure", s.id(effect))
}

func (r *sellersRace) await(sales int, sellers ...string) {
	r.t.Helper()
	require.EventuallyWithT(r.t, func(t *assert.CollectT) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, seller := range sellers {
			for number := range sales {
				for _, effect := range effectsOfSale {
					id := sale{seller, number}.id(effect)
					require.True(t, r.effects[id], id)
				}
			}
		}
	}, racePatience, 5*time.Millisecond)
}

func (r *sellersRace) newWorker(db store.Backend) *occurrence.Worker {
	w := occurrence.NewWorker(db, countersign.Scope{EventStore: "market"}, occurrence.WorkerOptions{Concurrency: 4, Logger: slog.New(slog.DiscardHandler)})
	send := func(ctx context.Context, kind string, s sale) error {
		return relay.Send(ctx, db, relay.Message{Kind: kind, Key: "everybody", ID: s.id(kind), Payload: fmt.Append(nil, s.Seller, " ", s.Number)})
	}
	nextSale.Handle(w, func(ctx context.Context, s sale, _ occurrence.Claimed) error {
		_, errMail := saleMail.Record(ctx, db, s, &occurrence.RecordOptions{Scope: countersign.Application("market"), ID: s.id("mail")})
		_, errReview := saleReview.Record(ctx, db, s, s.inQueue())
		_, errPayout := salePayout.Start(ctx, db, s, s.inQueue())
		err := errors.Join(errMail, errReview, errPayout, send(ctx, "sale", s))
		s.Number++
		if err == nil && (s.Seller == leavingSeller || s.Number < salesOfOthers) {
			_, err = nextSale.Record(ctx, db, s, s.inQueue())
		}
		return err
	})
	saleMail.Handle(w, func(ctx context.Context, s sale, _ occurrence.Claimed) error {
		r.note("mail", s)
		return send(ctx, "mail", s)
	})
	saleReview.Handle(w, func(context.Context, sale, occurrence.Claimed) error { return occurrence.Never(errors.New("declined")) })
	saleReview.OnGiveUp(w, func(_ context.Context, s sale, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		r.note("review given up", s)
		return nil
	})
	salePayout.Handle(w, func(f *flow.Run, s sale) (string, error) {
		refund := flow.Undo(func(context.Context, string, string) error {
			r.note("refund", s)
			return nil
		}, nil)
		_, err := flow.Call(f, "transfer", func(ctx context.Context, _ string) (string, error) {
			r.note("transfer", s)
			if s == (sale{leavingSeller, 1}) { // the erasure meets this call
				<-ctx.Done()
			}
			return "done", ctx.Err()
		}, nil, refund)
		if err != nil {
			return "", err
		}
		child, err := saleApproval.StartChild(f, "approval", s)
		if err != nil {
			return "", err
		}
		return child.Wait(f, "approved")
	})
	saleApproval.Handle(w, func(*flow.Run, sale) (string, error) { return "", errUnapproved })
	return w
}

func (r *sellersRace) Publish(_ context.Context, p relay.Publication) error {
	var s sale
	_, err := fmt.Sscan(string(p.Effect.Payload.Bytes), &s.Seller, &s.Number)
	r.note("published "+p.Effect.Kind, s)
	return err
}

// erase repeats the erasure until it is complete. Nobody helps it.
func (r *sellersRace) erase(db store.Backend) {
	decision := ops.Decision{Operator: "ann", Reason: "the account was deleted"}
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		outcome, err := ops.EraseTenant(r.t.Context(), db, decision, sellerNamespace(leavingSeller), nil)
		if outcome.IsComplete {
			r.mu.Lock()
			r.isErased = true
			r.mu.Unlock()
			return
		}
		mayRepeat := err == nil || errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
		if !assert.True(r.t, mayRepeat && time.Since(began) < racePatience, "%+v remain, and the error is %v", outcome.Remains, err) {
			return
		}
	}
}

func TestErasuresOfATenantRaceWithWorkersAndRelays(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, backend storetest.Backend) {
		db := backendOf(t, backend)
		r := &sellersRace{t: t, effects: map[string]bool{}}
		ctx, stop := context.WithCancel(t.Context())
		var runners sync.WaitGroup
		defer runners.Wait()
		defer stop()
		for range 2 {
			runners.Go(func() { _ = r.newWorker(db).Run(ctx) })
			runners.Go(func() { _ = relay.New(db, r, relay.Options{Logger: slog.New(slog.DiscardHandler)}).Run(ctx) })
		}
		begin := func(seller string) {
			first := sale{Seller: seller}
			_, err := nextSale.Record(ctx, db, first, first.inQueue())
			require.NoError(t, err)
		}
		begin(leavingSeller)
		r.await(1, leavingSeller)
		for _, seller := range stayingSellers {
			begin(seller)
		}

		var erasures sync.WaitGroup
		for range 2 {
			erasures.Go(func() { r.erase(db) })
		}
		erasures.Wait()
		r.await(salesOfOthers, stayingSellers...)
		stop()
		runners.Wait()

		for _, queue := range []countersign.Scope{sellerNamespace(leavingSeller).Scope(), countersign.Application("market")} {
			page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: queue, Limit: occurrence.MaxPageLimit})
			require.NoError(t, err)
			for _, job := range page.Occurrences {
				assert.False(t, strings.Contains(string(job.Payload), `"`+leavingSeller+`"`), "%s %s is left", job.Trigger, job.IdempotencyID)
			}
		}
		violations, err := storeadmin.Verify(t.Context(), engineOf(backend), nil)
		require.NoError(t, err)
		assert.Empty(t, violations)
	})
}
