package simulation

import (
	"context"
	"encoding/base64"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// hasTenants reports whether the history is that of a tenant's erasure. It has nothing else.
func (w *world) hasTenants() bool {
	return isSeedOfTenants(w.seed) && (w.fault == none || w.fault == overlooksMessages)
}

func isSeedOfTenants(seed uint64) bool { return seed%32 == 23 && seed%serviceEvery != 0 }

const (
	leavingTenant = "acme" // its sales never end
	stayingTenant = "acme-north"
	stayingSales  = 3

	eraserRole     = "eraser"
	faultyErasures = 6
)

// A tenantSale is the payload of all jobs of such a history.
type tenantSale struct {
	Tenant string
	Number int
}

func (s tenantSale) inQueue() *occurrence.RecordOptions {
	return &occurrence.RecordOptions{Scope: seller(s.Tenant), ID: fmt.Sprint(s.Number)}
}

// A saleEffect is what the outside world sees of a sale.
type saleEffect struct {
	tenantSale
	kind string
}

var (
	tenantOptions = occurrence.JobOptions{
		Attempts: 1000, Backoff: func(int) time.Duration { return 100 * time.Millisecond },
		Limits: []*occurrence.Limit{occurrence.NewLimit(endpointLimit, occurrence.LimitOptions{Concurrency: 2, PerKey: true})},
	}
	saleOfTenant   = occurrence.Define[tenantSale]("sale", tenantOptions)
	noticeOfTenant = occurrence.Define[tenantSale]("notice", tenantOptions) // this and the mail are in a queue without a tenant
	mailOfTenant   = occurrence.Define[tenantSale]("mail", tenantOptions)
	payoutOfTenant = flow.Define[tenantSale, string]("payout", flow.Options{Timeout: lease})

	// Each tenant has one account, which its sales command. Its id survives the erasure, so it is not the tenant's name.
	accountIDs      = map[string]string{leavingTenant: "account-1", stayingTenant: "account-2"}
	accountOfTenant = durable.Machine[int, tenantSale, tenantSale]{
		Version: 1, PerTenant: true,
		DataSubject: func(_ string, s tenantSale) string { return s.Tenant + "/customer" },
		Apply:       func(sales int, _ tenantSale) int { return sales + 1 },
		Decide: func(_ int, s tenantSale) (durable.Decision[tenantSale], error) {
			return durable.Decision[tenantSale]{Events: []tenantSale{s}}, nil
		},
	}

	kindsOfEffects = []string{"sold", "noticed", "mail", "transfer"}
)

// tenantBooks are kept outside of the store.
type tenantBooks struct {
	*world

	booksMu  sync.Mutex
	effects  map[saleEffect]bool
	isErased bool
}

// runTenants erases a tenant whose jobs keep causing others, while its neighbour works on. Nobody helps the erasure.
func (w *world) runTenants(ctx context.Context) {
	ctx, w.giveUp = context.WithCancel(ctx)
	b := &tenantBooks{world: w, effects: map[saleEffect]bool{}}
	for _, tenant := range []string{leavingTenant, stayingTenant} {
		first := tenantSale{Tenant: tenant}
		if _, err := saleOfTenant.Record(b.withSubject(ctx, tenant), w.db, first, first.inQueue()); err != nil {
			w.fail("%v", err)
		}
	}
	digest := &occurrence.ScheduleOptions{Scope: seller(leavingTenant), DataSubject: leavingTenant + "/customer"}
	if err := mailOfTenant.Schedule(ctx, w.db, "@every 5s", tenantSale{Tenant: leavingTenant}, digest); err != nil {
		w.fail("%v", err)
	}
	var runners sync.WaitGroup
	for _, live := range []func(context.Context){b.work, b.work, b.relay} {
		runners.Go(func() {
			for ctx.Err() == nil {
				live(ctx)
			}
		})
	}
	time.Sleep(time.Duration(w.roll("erasure", int(2*pause))))
	b.eraseTenant(ctx)
	time.Sleep(2 * pause)
	w.calm.Store(true)
	b.awaitNeighbour(ctx)
	w.giveUp()
	runners.Wait()
	time.Sleep(2 * pause) // groups without their callers go on
	b.checkStore(context.WithoutCancel(ctx))
}

// erasesSubject reports whether each tenant has one customer, and the erasure is that of this data subject.
func (b *tenantBooks) erasesSubject() bool { return b.seed/64%2 == 1 && b.fault == none }

func (b *tenantBooks) withSubject(ctx context.Context, tenant string) context.Context {
	if !b.erasesSubject() {
		return ctx
	}
	return countersign.WithDataSubject(ctx, tenant+"/customer")
}

// erase makes one call of the erasure.
func (b *tenantBooks) erase(ctx context.Context, p *process) (isComplete bool, remains int, err error) {
	decision := ops.Decision{Operator: "operator", Reason: "simulation"}
	if b.erasesSubject() {
		outcome, err := ops.EraseDataSubject(ctx, p, decision, leavingTenant+"/customer", nil)
		return outcome.IsComplete, len(outcome.Remains), err
	}
	outcome, err := ops.EraseTenant(ctx, p, decision, countersign.Namespace{EventStore: limitedStore.EventStore, Name: leavingTenant}, nil)
	return outcome.IsComplete, len(outcome.Remains), err
}

// cause notes an effect, unless the context has ended.
func (b *tenantBooks) cause(ctx context.Context, e saleEffect) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	b.show("%+v happens", e)
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	b.effects[e] = true
	if b.isErased && e.Tenant == leavingTenant {
		b.fail("%+v has happened after the erasure", e)
	}
	return nil
}

func (b *tenantBooks) hasHappened(e saleEffect) bool {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	return b.effects[e]
}

// work is the life of a process with a worker.
func (b *tenantBooks) work(ctx context.Context) {
	p := b.newProcess("worker")
	worker := occurrence.NewWorker(p, limitedStore, occurrence.WorkerOptions{ID: p.name, Concurrency: 4, Lease: lease, StopTimeout: time.Millisecond, Logger: silent})
	passOn := func(ctx context.Context, tx *userTx, s tenantSale, kind string, next *occurrence.Job[tenantSale]) error {
		shared := occurrence.RecordOptions{Scope: countersign.Application(limitedStore.EventStore), LimitKey: s.Tenant}
		if _, err := next.Record(ctx, tx, s, &shared); err != nil {
			return err
		}
		return relay.Send(ctx, tx, relay.Message{Kind: kind, Key: "everybody", Payload: fmt.Append(nil, s.Tenant, " ", s.Number)})
	}
	occurrence.HandleTx(saleOfTenant, worker, p, func(ctx context.Context, tx *userTx, s tenantSale, _ occurrence.Claimed) error {
		if err := passOn(ctx, tx, s, "sold", noticeOfTenant); err != nil {
			return err
		}
		account := durable.NewHost(tx, accountOfTenant, &durable.HostOptions{Create: true})
		if _, err := account.Handle(ctx, durable.Grant{Owner: accountIDs[s.Tenant]}, durable.Inbox{ID: fmt.Sprint(s.Number)}, s); err != nil {
			return err
		}
		_, err := payoutOfTenant.Start(ctx, tx, s, s.inQueue())
		s.Number++
		if err != nil || s.Tenant == stayingTenant && s.Number == stayingSales {
			return err
		}
		later := s.inQueue()
		later.Delay = lease / 4
		_, err = saleOfTenant.Record(ctx, tx, s, later)
		return err
	})
	occurrence.HandleTx(noticeOfTenant, worker, p, func(ctx context.Context, tx *userTx, s tenantSale, _ occurrence.Claimed) error {
		return passOn(ctx, tx, s, "noticed", mailOfTenant)
	})
	mailOfTenant.Handle(worker, func(ctx context.Context, s tenantSale, _ occurrence.Claimed) error {
		return b.causeLater(ctx, saleEffect{s, "mail"})
	})
	payoutOfTenant.Handle(worker, func(f *flow.Run, s tenantSale) (string, error) {
		transfer := saleEffect{s, "transfer"}
		return flow.Call(f, "transfer",
			func(ctx context.Context, _ string) (string, error) { return "paid", b.causeLater(ctx, transfer) },
			func(context.Context, string) (string, bool, error) { return "paid", b.hasHappened(transfer), nil },
			flow.Attempts(1000))
	})
	_ = worker.Run(b.named(ctx, p.name))
}

// causeLater takes a while, so that the erasure meets leases.
func (b *tenantBooks) causeLater(ctx context.Context, e saleEffect) error {
	if err := runner.Sleep(ctx, time.Duration(b.roll(e.kind, int(lease/4)))); err != nil {
		return err
	}
	return b.cause(ctx, e)
}

// relay is the life of a process with a relay.
func (b *tenantBooks) relay(ctx context.Context) {
	p := b.newProcess("relay")
	publish := func(ctx context.Context, m relay.Publication) error {
		e := saleEffect{kind: m.Effect.Kind}
		if _, err := fmt.Sscan(string(m.Effect.Payload.Bytes), &e.Tenant, &e.Number); err != nil {
			b.fail("%v", err)
		}
		return b.causeLater(ctx, e)
	}
	options := relay.Options{ID: p.name, Lease: lease, StopTimeout: time.Millisecond, Logger: silent}
	_ = relay.New(p, relay.PublisherFunc(publish), options).Run(b.named(ctx, p.name))
}

// eraseTenant repeats the erasure until it is complete. Each call needs so many requests that few would get through all faults. So only
// the first calls of every other history meet them, while the workers and the relay always do.
func (b *tenantBooks) eraseTenant(ctx context.Context) {
	const mostErasures = 200
	for n := range mostErasures {
		p := b.newProcess(eraserRole)
		p.network.isSpared = n >= faultyErasures || b.seed/32%2 == 0
		isComplete, remains, err := b.erase(b.named(ctx, p.name), p)
		b.show("the erasure is complete: %v, with %d records that remain: %v", isComplete, remains, err)
		if isComplete {
			b.booksMu.Lock()
			b.isErased = true
			b.booksMu.Unlock()
			return
		}
		time.Sleep(lease / 10)
	}
	b.fail("the tenant is not erased after %d calls", mostErasures)
}

func (b *tenantBooks) awaitNeighbour(ctx context.Context) {
	began := time.Now()
	for number := range stayingSales {
		for _, kind := range kindsOfEffects {
			e := saleEffect{tenantSale{stayingTenant, number}, kind}
			for !b.hasHappened(e) {
				if runner.Sleep(ctx, time.Second) != nil || time.Since(began) > 10*time.Minute {
					b.fail("long after the last fault, %+v has not happened", e)
					return
				}
			}
		}
	}
}

func (b *tenantBooks) checkStore(ctx context.Context) {
	var export strings.Builder
	if err := storeadmin.Export(ctx, b.db.Store, &export); err != nil {
		b.fail("%v", err)
	}
	for line := range strings.Lines(export.String()) {
		keepsName := strings.Contains(line, `"table":"queues"`) || strings.Contains(line, `"table":"acts"`)
		isLeft := !keepsName && strings.Contains(strings.ReplaceAll(line, stayingTenant, ""), leavingTenant) || hasLeavingPayload(line)
		if b.erasesSubject() { // the namespace stays
			isLeft = hasLeavingPayload(line) || strings.Contains(line, datasubject.Hash(leavingTenant+"/customer")) && !keepsName
		}
		if isLeft {
			b.fail("the erasure has left %s", line)
		}
	}
	if closing, err := b.db.ReadClosing(ctx, accountIDs[stayingTenant]); err != nil || closing.Operator != "" {
		b.fail("the neighbour's account is closed: %+v, %v", closing, err)
	}
	if violations, err := storeadmin.Verify(ctx, b.db.Store, nil); err != nil || len(violations) > 0 {
		b.fail("verify: %+v, %v", violations, err)
	}
}

// hasLeavingPayload reports whether a line of an export has the payload of a job, a message or an event of the leaving tenant, in base64.
func hasLeavingPayload(line string) bool {
	for text := range strings.SplitSeq(line, `"`) {
		payload, _ := base64.StdEncoding.DecodeString(text) // most texts are none
		if strings.Contains(string(payload), `"`+leavingTenant+`"`) || strings.HasPrefix(string(payload), leavingTenant+" ") {
			return true
		}
	}
	return false
}
