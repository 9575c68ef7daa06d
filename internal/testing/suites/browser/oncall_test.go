package browser_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mostClicks is how many clicks an incident may take after the overview or the search. The one that confirms counts, and typing does not.
const mostClicks = 3

// A shift is an operator at one incident. It fails its test at the click that is one too many.
type shift struct {
	*tab
	name   string
	clicks int
}

func (s *shift) count() {
	s.t.Helper()
	s.clicks++
	require.LessOrEqual(s.t, s.clicks, mostClicks)
}

// sees checks that the page has these texts.
func (s *shift) sees(texts ...string) {
	s.t.Helper()
	page := s.text()
	for _, text := range texts {
		assert.Contains(s.t, page, text)
	}
	s.checkLook(fmt.Sprint(s.name, "-", s.clicks))
	s.setLook(desktop, "light")
}

func (s *shift) follow(label string) {
	s.t.Helper()
	s.count()
	s.click(label)
}

// confirm gives a reason, and clicks the button that carries out an action on one record.
func (s *shift) confirm(label string) {
	s.t.Helper()
	s.fill("reason", "it is repaired")
	s.follow(label)
}

// confirmAll is confirm for a bulk action, whose steps the script drives.
func (s *shift) confirmAll(label string) {
	s.t.Helper()
	s.fill("reason", "it is repaired")
	s.count()
	s.do(s.mouseClick(label))
	s.await(`document.querySelector("#bulk h2")?.textContent === "Finished"`)
}

// A service is a store with a worker and a clock.
type service struct {
	*countersigntest.Database[*memory.Store]
	t      *testing.T
	db     *memory.Store
	worker *occurrence.Worker
}

func newService(t *testing.T) *service {
	s := &service{Database: countersigntest.Memory(t), t: t}
	s.Set(time.Now().Add(-time.Hour))
	s.db = s.Open()
	s.worker = occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	return s
}

func (s *service) record(job *occurrence.Job[string], ids ...string) {
	for _, id := range ids {
		_, err := job.Record(s.t.Context(), s.db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(s.t, err)
	}
}

func (s *service) work() occurrence.Handled {
	handled, err := s.worker.RunDue(s.t.Context())
	require.NoError(s.t, err)
	return handled
}

func (s *service) list(f ops.Filter) []ops.Item {
	page, err := ops.List(s.t.Context(), s.db, f)
	require.NoError(s.t, err)
	return page.Items
}

func numbered(prefix string, n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprint(prefix, i))
	}
	return ids
}

func TestEveryIncidentEndsInThreeClicks(t *testing.T) {
	b := openTab(t)
	for _, c := range []struct {
		name string
		play func(*testing.T, *shift)
	}{
		{"failing", everyJobFails},
		{"deployment", aDeploymentHasBrokenJobs},
		{"order", whereIsTheOrder},
		{"broker", theBrokerIsBack},
		{"erasure", aCustomerAsksForErasure},
		{"listed", anErasureListsAMessage},
		{"flow", aFlowIsHeld},
		{"numbers", theOverviewIsTrue},
		{"replay", deadLettersAreReplayed},
	} {
		t.Run(c.name, func(t *testing.T) {
			defer b.lend(t)()
			c.play(t, &shift{tab: b, name: "incident-" + c.name})
		})
	}
}

// Twelve flows are being retried, and five others of their kind sleep. Only the twelve must run early.
func everyJobFails(t *testing.T, ann *shift) {
	s := newService(t)
	isDown := false
	charged := 0
	var welcomed sync.Map
	trial := flow.Define[string, bool]("trial", flow.Options{Attempts: 25, Concurrency: 1, Backoff: func(int) time.Duration { return 2 * time.Hour }})
	trial.Handle(s.worker, func(f *flow.Run, id string) (bool, error) {
		_, err := flow.Step(f, "welcome", func(context.Context, string) (bool, error) {
			if isDown {
				return false, fmt.Errorf("welcome %s: the mail server is down", id)
			}
			welcomed.Store(id, true)
			return true, nil
		})
		if err != nil {
			return false, err
		}
		if err := flow.Sleep(f, "free-period", 14*24*time.Hour); err != nil {
			return false, err
		}
		charged++
		return true, nil
	})
	start := func(ids []string) {
		for _, id := range ids {
			_, err := trial.Start(t.Context(), s.db, id, &occurrence.RecordOptions{ID: id})
			require.NoError(t, err)
		}
	}
	start(numbered("earlier-", 5))
	s.work()
	isDown = true
	start(numbered("today-", 12))
	s.work()
	s.Advance(time.Second)
	isDown = false

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.sees("the mail server is down")
	assert.NotContains(t, ann.text(), "Work moves")
	ann.follow("Run these 12 now")
	ann.sees("today-0")
	ann.confirmAll("Run")
	ann.sees("Made due 12")

	s.work()
	for _, id := range numbered("today-", 12) {
		_, isWelcomed := welcomed.Load(id)
		assert.True(t, isWelcomed, id)
	}
	assert.Zero(t, charged, "no sleep has ended")
	ann.open(console)
	assert.Contains(t, ann.text(), "Work moves")
}

func aDeploymentHasBrokenJobs(t *testing.T, ann *shift) {
	s := newService(t)
	isBroken := true
	invoice := occurrence.Define[string]("send-invoice", occurrence.JobOptions{Attempts: 1})
	invoice.Handle(s.worker, func(_ context.Context, id string, _ occurrence.Claimed) error {
		switch {
		case !isBroken:
			return nil
		case strings.HasPrefix(id, "order-"):
			return fmt.Errorf("invoice of %s: no field VATNumber", id)
		}
		return errors.New(id)
	})
	s.record(invoice, "no such user", "customer is blocked", "amount is negative")
	s.work()
	s.Advance(time.Minute)
	s.record(invoice, numbered("order-", 500)...)
	s.work()
	isBroken = false

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.sees("503 jobs are quarantined", "no field VATNumber")
	ann.follow("Retry these 500")
	ann.sees("500")
	ann.confirmAll("Retry")
	ann.sees("Retried 500")

	assert.Len(t, s.work().Done, 500)
	assert.Len(t, s.list(ops.Filter{}), 3)
}

// The bank has reported a payment by its idempotency key.
func whereIsTheOrder(t *testing.T, ann *shift) {
	shop := incident.New(t, "")
	charges := shop.Charges.Load()
	console, _ := serve(t, shop.DB)
	ann.open(console)
	for _, id := range []string{shop.DoubtfulKey, shop.OrderID(incident.InDoubt)} {
		ann.submit("q", id)
		ann.sees("order-4", "in doubt", "check-card")
	}
	ann.follow("It happened")
	ann.sees(shop.DoubtfulKey)
	ann.fill("evidence", "ch_42")
	ann.confirm("Confirm that it happened")
	ann.sees("Resolved as happened by ann")

	shop.Work(t)
	assert.Equal(t, charges, shop.Charges.Load(), "nobody is charged twice")
	ann.submit("q", shop.OrderID(incident.InDoubt))
	assert.NotContains(t, evaluate[string](ann.tab, `document.querySelector(".answer").innerText`), "doubt")
}

func theBrokerIsBack(t *testing.T, ann *shift) {
	s := newService(t)
	ctx := t.Context()
	var messages []relay.Message
	for range 100 {
		for _, key := range numbered("warehouse-", 3) {
			messages = append(messages, relay.Message{Kind: "stock.changed", Key: key})
		}
	}
	require.NoError(t, s.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return relay.Send(ctx, tx, messages...) }))
	s.Set(time.Now())
	claims, err := s.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "earlier", Owners: 3})
	require.NoError(t, err)
	require.Len(t, claims, 3)
	for _, c := range claims {
		failed := relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "connection refused", RetryAfter: 10 * time.Minute}
		_, err := s.db.SettleEffects(ctx, failed)
		require.NoError(t, err)
	}

	// The relay runs all the time. The store's clock stands still, so only the operator can end the delay.
	published := make(chan relay.Publication, len(messages))
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		published <- p
		return nil
	})
	running, stop := context.WithCancel(ctx)
	var relays sync.WaitGroup
	relays.Go(func() {
		_ = relay.New(s.db, publisher, relay.Options{Logger: slog.New(slog.DiscardHandler)}).Run(running)
	})
	defer relays.Wait()
	defer stop()

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.sees("300 messages", "connection refused")
	assert.Empty(t, published)
	ann.follow("Send now")
	ann.sees("warehouse-0")
	ann.confirmAll("Send")
	ann.sees("Made due 3")

	for n := range messages {
		select {
		case <-published:
		case <-ann.ctx.Done():
			require.FailNow(t, "the relay has stopped", "after %d messages", n)
		}
	}
}

func aCustomerAsksForErasure(t *testing.T, ann *shift) {
	const address = "erase-me@example.com"
	s := newService(t)
	ctx := t.Context()
	profile := occurrence.Define[string]("sync-profile", occurrence.JobOptions{})
	for _, customer := range []string{"customer-7", "customer-70"} {
		_, err := once.Do(ctx, s.db, once.Message{Handler: "sign-up", ID: customer}, func(context.Context, *memory.Tx) (string, error) { return address, nil })
		require.NoError(t, err)
		for range 4 {
			_, err := profile.Record(ctx, s.db, address, &occurrence.RecordOptions{UniqueKey: customer, Delay: 2 * time.Hour, Replace: true})
			require.NoError(t, err)
		}
	}
	jobsWithAddress := func() (keys []string) {
		for _, state := range []occurrence.State{occurrence.Waiting, occurrence.Cancelled} {
			page, err := s.db.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: state})
			require.NoError(t, err)
			for _, job := range page.Occurrences {
				if strings.Contains(string(job.Payload), address) {
					keys = append(keys, job.UniqueKey)
				}
			}
		}
		return keys
	}
	require.Len(t, jobsWithAddress(), 8)

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.submit("q", "customer-7")
	ann.sees("sync-profile")
	ann.follow("Erase this id")
	ann.sees("sign-up customer-7", "sync-profile")
	ann.fill("reason", "request 17")
	ann.count()
	evaluate[bool](ann.tab, `document.querySelector("[name=for_good]").click(), true`)
	ann.count()
	ann.do(ann.mouseClick("Erase 5 records"))
	ann.await(`document.getElementById("erasure-verdict")`)
	ann.sees("Complete", "What remains by design")

	assert.Equal(t, slices.Repeat([]string{"customer-70"}, 4), jobsWithAddress())
	assert.Equal(t, address, countersigntest.Answer[string](t, s.db, "sign-up", "customer-70"))
	erased, err := s.db.ReadAnswer(ctx, "sign-up", "customer-7")
	require.NoError(t, err)
	assert.NotContains(t, string(erased.Answer), address)
}

// The warehouse has restocked the parcel by hand, so its step gets an outcome.
func aFlowIsHeld(t *testing.T, ann *shift) {
	returns := incident.NewReturns(t, "")
	console, _ := serve(t, returns.DB)
	ann.open(console)
	ann.sees("1 flow is held", "the warehouse is away")
	ann.submit("q", "return-2")
	ann.sees("is held", "send-label", "arrived", "restock")
	ann.follow("Give outcome")
	ann.sees("restock")
	ann.count()
	evaluate[bool](ann.tab, `document.querySelector("[type=radio][value=result]").click(), true`)
	ann.fill("value", `"restocked by hand"`)
	ann.confirm("Give the outcome")

	returns.Work(t)
	flows, err := ops.Find(t.Context(), returns.DB, "return-2")
	require.NoError(t, err)
	assert.Equal(t, "completed", flows[0].State)
	assert.Zero(t, returns.Voided.Load(), "nothing is undone")
}
