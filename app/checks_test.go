package app_test

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStoredWorkThatNobodyDoesIsReportedOnce(t *testing.T) {
	tier.Slow(t)
	invoice := occurrence.Define[string]("invoice", occurrence.JobOptions{})
	tenant := countersign.Scope{EventStore: countersign.DefaultScope().EventStore, Namespace: "acme"}
	record := func(job *occurrence.Job[string], scope countersign.Scope) func(context.Context, store.Backend) error {
		return func(ctx context.Context, db store.Backend) error {
			_, err := job.Record(ctx, db, "", &occurrence.RecordOptions{Scope: scope})
			return err
		}
	}
	send := func(ctx context.Context, db store.Backend) error {
		return relay.Send(ctx, db, relay.Message{Kind: "paid"})
	}
	delay := func(ctx context.Context, db store.Backend) error {
		_, err := invoice.Record(ctx, db, "", &occurrence.RecordOptions{Delay: 72 * time.Hour})
		return err
	}
	schedule := func(ctx context.Context, db store.Backend) error { return invoice.Schedule(ctx, db, "* * * * *", "") }
	startFlow := func(ctx context.Context, db store.Backend) error {
		_, err := flow.Define[string, string]("checkout", flow.Options{}).Start(ctx, db, "", nil)
		return err
	}
	for name, c := range map[string]struct {
		options app.Options
		store   func(context.Context, store.Backend) error
		want    []string // in the one warning; nil if there is none
	}{
		"no publisher":   {store: send, want: []string{"Options.Publisher", "kind=paid"}},
		"kind left out":  {app.Options{Publisher: nowhere, Relay: relay.Options{Kinds: []string{"sent"}}}, send, []string{"Relay.Kinds", "kind=paid"}},
		"publisher":      {options: app.Options{Publisher: nowhere}, store: send},
		"no handler":     {store: record(invoice, countersign.Scope{}), want: []string{"call Handle", "trigger=invoice"}},
		"delayed job":    {store: delay, want: []string{"call Handle", "trigger=invoice"}},
		"schedule":       {store: schedule, want: []string{"call Handle", "trigger=invoice"}},
		"flow":           {store: startFlow, want: []string{"call Handle", "checkout"}},
		"handler":        {store: record(mail, countersign.Scope{})},
		"tenant's queue": {store: record(mail, tenant), want: []string{"Options.Scope", "namespace=acme"}},
		"all tenants":    {options: app.Options{Scope: countersign.Scope{EventStore: tenant.EventStore}}, store: record(mail, tenant)},
		"only web":       {app.Options{Role: app.Web}, record(mail, countersign.Scope{}), []string{"role worker or both", "calls of RunDue are not listed", "trigger=mail"}},
	} {
		for _, when := range []string{"before the start", "after the start"} {
			t.Run(name+" "+when, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					db := newStore(t)
					var log journal
					c.options.Keep = app.Forever
					c.options.Logger = log.logger()
					service := app.New(db, c.options)
					mail.Handle(service.Worker, ignoreMail)
					if when == "after the start" {
						start(t, service)
						synctest.Wait()
					}
					require.NoError(t, c.store(t.Context(), db))
					if when == "before the start" {
						start(t, service)
						synctest.Wait()
						assert.Equal(t, c.want != nil && c.options.Role != app.Web, len(log.warnings()) == 1, "it is reported at once")
					}
					time.Sleep(10 * time.Minute)
					if c.want == nil {
						assert.Empty(t, log.warnings())
					} else {
						log.requireOne(t, c.want...)
					}
				})
			})
		}
	}
}

// runBriefly runs a service until it has checked its options.
func runBriefly(t *testing.T, service *app.Service) {
	server, url := newServer(http.NotFoundHandler())
	service.ServeAdmin(server)
	stop := start(t, service)
	url()
	require.NoError(t, stop())
}

func TestMissingRetentionIsReported(t *testing.T) {
	var log journal
	runBriefly(t, app.New(newStore(t), app.Options{Logger: log.logger(), Keep: app.Forever}))
	runBriefly(t, app.New(newStore(t), app.Options{Logger: log.logger(), Role: app.Web}))
	assert.Empty(t, log.warnings())

	for want, options := range map[string]app.Options{
		"set Options.Keep":   {},
		"some or all":        {Retention: retention.Policy{Jobs: time.Hour}},
		"less than a minute": {Keep: 30 * 24 * 60 * 60},
	} {
		var log journal
		options.Logger = log.logger()
		runBriefly(t, app.New(newStore(t), options))
		log.requireOne(t, want)
	}
}

func TestWebDoesNotMissAWorkerThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db := newStore(t)
		for range 100 {
			time.Sleep(time.Millisecond)
			require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "message", Key: "key"}))
			_, err := mail.Record(ctx, db, "", nil)
			require.NoError(t, err)
		}
		other := occurrence.Define[string]("other", occurrence.JobOptions{})
		_, err := other.Record(ctx, db, "", nil)
		require.NoError(t, err)

		slowly := func() error {
			time.Sleep(4 * time.Second)
			return nil
		}
		publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return slowly() })
		worker := app.New(db, app.Options{Publisher: publisher, Worker: occurrence.WorkerOptions{Concurrency: 1}, Logger: new(journal).logger()})
		mail.Handle(worker.Worker, func(context.Context, string, occurrence.Claimed) error { return slowly() })
		other.Handle(worker.Worker, ignoreMail)
		start(t, worker)

		var log journal
		start(t, app.New(db, app.Options{Role: app.Web, Logger: log.logger()}))
		time.Sleep(6 * time.Minute)
		assert.Empty(t, log.warnings())
	})
}

func TestSettleReportsJobsThatTheServiceWillNeverRun(t *testing.T) {
	acme := countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()
	db, _ := newStoreWithClock(t)
	log := new(journal)
	service := app.New(db, app.Options{Scope: countersign.Scope{EventStore: "shop"}, Keep: app.Forever, Logger: log.logger()})
	mail.Handle(service.Worker, ignoreMail)
	settleAfter := func(job *occurrence.Job[string], o occurrence.RecordOptions) {
		_, err := job.Record(t.Context(), db, "ann", &o)
		require.NoError(t, err)
		countersigntest.Settle(t, service)
	}
	settleAfter(mail, occurrence.RecordOptions{Scope: acme, Delay: time.Hour})
	assert.Empty(t, log.warnings())
	for range 2 {
		settleAfter(mail, occurrence.RecordOptions{})
		log.requireOne(t, "a queue that this service does not work on", "trigger=mail")
	}
	settleAfter(occurrence.Define[string]("letter", occurrence.JobOptions{}), occurrence.RecordOptions{Scope: acme})
	require.Len(t, log.warnings(), 2)
	assert.Contains(t, log.warnings()[1], "no handler for their kind")
}
