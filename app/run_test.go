package app_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience is a stop timeout that a crowded machine does not reach.
const patience = 10 * time.Minute

func TestOneCallRunsAllParts(t *testing.T) {
	db, clock := newStoreWithClock(t)
	ctx := t.Context()
	seen := make(chan string, 10)
	service := app.New(db, app.Options{
		Keep: time.Hour, StopTimeout: patience, Logger: new(journal).logger(),
		Publisher: relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			seen <- p.Effect.Kind
			return nil
		}),
	})
	mail.Handle(service.Worker, func(_ context.Context, text string, _ occurrence.Claimed) error {
		seen <- text
		return nil
	})
	greet := flow.Define[string, string]("greet", flow.Options{})
	greet.Handle(service.Worker, func(_ *flow.Run, name string) (string, error) { return "hello, " + name, nil })
	service.Add(func(ctx context.Context) error {
		seen <- "consumer"
		<-ctx.Done()
		return ctx.Err()
	})
	server, url := newServer(service.Health())
	service.Serve(server)

	require.NoError(t, mail.Schedule(ctx, db, "0 0 * * *", "tick"))
	clock.Advance(24 * time.Hour)
	_, err := mail.Record(ctx, db, "job", nil)
	require.NoError(t, err)
	_, err = greet.Start(ctx, db, "Ann", &occurrence.RecordOptions{ID: "ann"})
	require.NoError(t, err)
	require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "message"}))

	stop := start(t, service)
	assert.ElementsMatch(t, []string{"tick", "job", "message", "consumer"}, []string{<-seen, <-seen, <-seen, <-seen})
	greeting, err := greet.Ref("ann").Wait(ctx, db)
	require.NoError(t, err)
	assert.Equal(t, "hello, Ann", greeting)
	for get(ctx, url()) != http.StatusOK { // a ping can time out on a crowded machine
		require.NoError(t, ctx.Err())
		runtime.Gosched()
	}
	require.NoError(t, stop())
	assert.Zero(t, get(ctx, url()))
}

// A request that is under way at the stop still gets its job handled, and the job's message is still published.
func TestEachStageOfAStopHasTheLaterOnes(t *testing.T) {
	db, _ := newStoreWithClock(t)
	var published atomic.Int64
	var adminURL func() string
	service := app.New(db, app.Options{
		Keep: app.Forever, StopTimeout: patience, Logger: new(journal).logger(),
		Publisher: relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error {
			assert.Equal(t, http.StatusServiceUnavailable, get(ctx, adminURL()), "the admin server answers, and tells of the stop")
			published.Add(1)
			return nil
		}),
	})
	stopping := make(chan struct{})
	service.Add(func(ctx context.Context) error {
		<-ctx.Done()
		close(stopping)
		return nil
	})
	jobBegan := make(chan struct{})
	answered := make(chan struct{})
	mail.Handle(service.Worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
		close(jobBegan)
		<-answered
		return relay.Send(ctx, db, relay.Message{Kind: "sent", Key: "k"}, relay.Message{Kind: "archived", Key: "k"})
	})
	requestBegan := make(chan struct{})
	api, url := newServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		close(requestBegan)
		<-stopping
		_, err := mail.Record(r.Context(), db, "", nil)
		assert.NoError(t, err)
		<-jobBegan
	}))
	service.Serve(api)
	admin, adminURL := newServer(service.Health())
	service.ServeAdmin(admin)

	stop := start(t, service)
	go func() {
		defer close(answered)
		assert.Equal(t, http.StatusOK, get(t.Context(), url()))
	}()
	<-requestBegan
	require.NoError(t, stop())
	assert.EqualValues(t, 2, published.Load())
}

func TestStopWaitsForNoOutboxThatCannotEmpty(t *testing.T) {
	for name, publish := range map[string]func(ctx context.Context, db store.Backend) error{
		"the broker is away": func(context.Context, store.Backend) error { return errors.New("no broker") },
		"others go on sending": func(ctx context.Context, db store.Backend) error {
			time.Sleep(time.Millisecond)
			return relay.Send(ctx, db, relay.Message{Kind: "message"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := newStore(t)
				publisher := relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error { return publish(ctx, db) })
				stop := start(t, app.New(db, app.Options{Publisher: publisher, Logger: new(journal).logger()}))
				require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "message"}))
				synctest.Wait()
				began := time.Now()
				require.NoError(t, stop())
				assert.Less(t, time.Since(began), time.Second)
			})
		})
	}
}

func TestFailingKeyDoesNotEndThePublicationOfItsKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		var published atomic.Int64
		publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			if p.Key() == "broken" {
				return errors.New("no receiver")
			}
			time.Sleep(400 * time.Millisecond)
			published.Add(1)
			return nil
		})
		stop := start(t, app.New(db, app.Options{Publisher: publisher, Logger: new(journal).logger()}))
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "message", Key: "broken"}))
		time.Sleep(time.Minute)
		require.NoError(t, relay.Send(t.Context(), db, slices.Repeat([]relay.Message{{Kind: "message", Key: "slow"}}, 20)...))
		require.NoError(t, stop())
		assert.EqualValues(t, 20, published.Load())
	})
}

func TestFunctionCanWatchTheContextOfRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		service := app.New(newStore(t), app.Options{Keep: app.Forever})
		service.Add(func(context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		require.NoError(t, service.Run(ctx))
	})
}

func TestRunReturnsTheFirstRealError(t *testing.T) {
	errBroken := errors.New("broken")
	afterStop := func(result func(stopped error) error) func(context.Context) error {
		return func(ctx context.Context) error {
			<-ctx.Done()
			return result(ctx.Err())
		}
	}
	for name, c := range map[string]struct {
		run         func(context.Context) error
		want        string // in the error, or empty for none
		stopsOthers bool
	}{
		"early nil":          {run: func(context.Context) error { return nil }},
		"wrapped stop":       {run: afterStop(func(err error) error { return fmt.Errorf("reading: %w", err) })},
		"joined stops":       {run: afterStop(func(err error) error { return errors.Join(err, err) })},
		"failed last flush":  {run: afterStop(func(err error) error { return fmt.Errorf("closing: %w", errors.Join(err, errBroken)) }), want: "broken"},
		"error":              {run: func(context.Context) error { return errBroken }, want: "function 1 of Service.Add has failed: broken", stopsOthers: true},
		"cancelled by other": {run: func(context.Context) error { return context.Canceled }, want: "context canceled", stopsOthers: true},
		"panic":              {run: func(context.Context) error { panic("boom") }, want: "panic: boom", stopsOthers: true},
		"Goexit":             {run: func(context.Context) error { runtime.Goexit(); return nil }, want: "ended its goroutine", stopsOthers: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				service := app.New(newStore(t), app.Options{Keep: app.Forever})
				service.Add(c.run)
				service.Add(afterStop(func(error) error {
					if c.stopsOthers {
						return errors.New("a later error")
					}
					return nil
				}))
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				err := service.Run(ctx)
				assert.Equal(t, c.stopsOthers, ctx.Err() == nil)
				if c.want == "" {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, c.want)
				}
			})
		})
	}
}

func TestClosedStoreEndsTheService(t *testing.T) {
	db := memory.New()
	service := app.New(db, app.Options{Keep: app.Forever})
	mail.Handle(service.Worker, ignoreMail)
	service.Add(func(context.Context) error { return db.Close() })
	require.ErrorIs(t, service.Run(t.Context()), countersign.ErrClosed)
}

func TestPartThatIgnoresTheStopIsLeftBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		service := app.New(newStore(t), app.Options{Keep: app.Forever})
		released := make(chan struct{})
		defer close(released)
		service.Add(func(context.Context) error {
			<-released
			return nil
		})
		stop := start(t, service)
		synctest.Wait()
		var overrun *app.OverrunError
		require.ErrorAs(t, stop(), &overrun)
		assert.Equal(t, app.OverrunError{Part: "function 1 of Service.Add", Waited: 15 * time.Second}, *overrun)
		assert.ErrorContains(t, overrun, "after the stop: let it return when its context ends")
	})
}

func TestOverrunNamesTheLikelierCauseFirst(t *testing.T) {
	assert.ErrorContains(t, &app.OverrunError{Part: "a handler"}, "after the stop: let it return")
	assert.ErrorContains(t, &app.OverrunError{Part: "retention"}, "after the stop: a likely cause is a database")
}

func TestRolesDivideTheParts(t *testing.T) {
	for role, doesWork := range map[app.Role]bool{"": true, app.Both: true, app.Worker: true, app.Web: false} {
		t.Run(string(role), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				db := newStore(t)
				var calls atomic.Int64
				count := func(context.Context) error {
					calls.Add(1)
					return nil
				}
				publisher := relay.PublisherFunc(func(ctx context.Context, _ relay.Publication) error { return count(ctx) })
				service := app.New(db, app.Options{Role: role, Publisher: publisher, Keep: 10 * time.Minute, Logger: new(journal).logger()})
				service.Add(count)
				mail.Handle(service.Worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error { return count(ctx) })
				_, err := mail.Record(ctx, db, "", nil)
				require.NoError(t, err)
				require.NoError(t, relay.Send(ctx, db, relay.Message{Kind: "message"}))
				storeAnswer(t, db)

				stop := start(t, service)
				time.Sleep(20 * time.Minute)
				require.NoError(t, stop())
				assert.Equal(t, map[bool]int64{true: 3, false: 0}[doesWork], calls.Load())
				assert.Equal(t, doesWork, !hasAnswer(t, db))
			})
		})
	}
}

func storeAnswer(t *testing.T, db *memory.Store) {
	message := once.Message{Handler: "handler", ID: "1", PublishedNow: true}
	_, err := once.Do(t.Context(), db, message, func(context.Context, *memory.Tx) (int, error) { return 1, nil })
	require.NoError(t, err)
}

func hasAnswer(t *testing.T, db *memory.Store) bool {
	answer, err := db.ReadAnswer(t.Context(), "handler", "1")
	require.NoError(t, err)
	return answer != nil
}

func TestRetentionOverridesKeep(t *testing.T) {
	for name, c := range map[string]struct {
		options app.Options
		isKept  bool
	}{
		"nothing set":   {app.Options{}, true},
		"for ever":      {app.Options{Keep: app.Forever}, true},
		"shorter":       {app.Options{Keep: app.Forever, Retention: retention.Policy{Answers: time.Hour}}, false},
		"longer":        {app.Options{Keep: time.Hour, Retention: retention.Policy{Answers: app.Forever}}, true},
		"of other kind": {app.Options{Keep: time.Hour, Retention: retention.Policy{Jobs: app.Forever}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := newStore(t)
				storeAnswer(t, db)
				c.options.Logger = new(journal).logger()
				stop := start(t, app.New(db, c.options))
				time.Sleep(2 * time.Hour)
				require.NoError(t, stop())
				assert.Equal(t, c.isKept, hasAnswer(t, db))
			})
		})
	}
}

func TestMistakesAreRefused(t *testing.T) {
	type plainWrapper struct{ store.Backend }
	db := newStore(t)
	with := func(change func(*app.Service)) *app.Service {
		service := app.New(db, app.Options{Keep: app.Forever})
		change(service)
		return service
	}
	server, _ := newServer(nil)
	for want, service := range map[string]*app.Service{
		`use "web", "worker" or "both"`: app.New(db, app.Options{Role: "Worker"}),
		"app.Options.Keep":              app.New(db, app.Options{Keep: 30}),
		"with a unit":                   app.New(db, app.Options{StopTimeout: 10}),
		"policy's Interval":             app.New(db, app.Options{Keep: time.Hour, Retention: retention.Policy{Interval: 7}}),
		"jobs are kept for 2h":          app.New(db, app.Options{Keep: 2 * time.Hour, Retention: retention.Policy{JobIDs: time.Hour}}),
		"embed store.Wrapper":           app.New(plainWrapper{db}, app.Options{Keep: time.Hour}),
		"Open of your backend":          app.New(nil, app.Options{}),
		"make it with app.New":          new(app.Service),
		"Service.Add is nil":            with(func(s *app.Service) { s.Add(nil) }),
		"Service.Serve is nil":          with(func(s *app.Service) { s.Serve(nil) }),
		"added twice": with(func(s *app.Service) {
			s.Serve(server)
			s.ServeAdmin(server)
		}),
		"two handlers": with(func(s *app.Service) {
			mail.Handle(s.Worker, ignoreMail)
			mail.Handle(s.Worker, ignoreMail)
		}),
		"Service.Add was called after Run": with(func(s *app.Service) {
			s.Add(func(context.Context) error {
				s.Add(func(context.Context) error { return nil })
				return nil
			})
		}),
		"Relay.StopTimeout is 30ns": app.New(db, app.Options{Relay: relay.Options{StopTimeout: 30}}),
		"HTTPPublisher.URL":         app.New(db, app.Options{Publisher: &relay.HTTPPublisher{}}),
		"nil *relay.HTTPPublisher":  app.New(db, app.Options{Publisher: (*relay.HTTPPublisher)(nil)}),
		"has no certificate": with(func(s *app.Service) {
			withTLS, _ := newServer(nil)
			withTLS.TLSConfig = &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS13}
			s.ServeAdmin(withTLS)
		}),
		`"mail" was called after Run`: with(func(s *app.Service) {
			s.Add(func(context.Context) error {
				s.Worker.Handle("mail", func(context.Context, occurrence.Claimed) error { return nil })
				return nil
			})
		}),
		"called twice": with(func(s *app.Service) { s.Add(s.Run) }),
	} {
		err := service.Run(t.Context())
		require.ErrorIs(t, err, countersign.ErrMalformed, want)
		assert.ErrorContains(t, err, want)
	}
}

func TestNothingRunsIfAPortIsTaken(t *testing.T) {
	taken, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	service := app.New(newStore(t), app.Options{})
	service.Add(func(context.Context) error {
		assert.Fail(t, "the consumer has begun")
		return nil
	})
	server, _ := newServer(nil)
	server.Addr = taken.Addr().String()
	service.Serve(server)
	err = service.Run(t.Context())
	require.ErrorAs(t, err, new(*net.OpError))
	assert.ErrorContains(t, err, "a free address")
}
