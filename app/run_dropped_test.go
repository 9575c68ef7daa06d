package app_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestServiceOutlivesTheObserverOfADroppedTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		acme := countersign.Namespace{EventStore: "shop", Name: "acme"}
		log := new(journal)
		service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour, Logger: log.logger()})
		ignore := func(context.Context, eventlog.Delivery) error { return nil }
		observer, err := eventlog.NewObserver(db, ignore, eventlog.ObserverOptions{Name: "webhooks", Sequence: eventlog.Log(acme), Logger: log.logger()})
		require.NoError(t, err)
		service.Follow(observer)
		stop := start(t, service)
		synctest.Wait()

		_, err = db.DropNamespace(t.Context(), acme)
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		log.requireOne(t, "an observer has ended", "webhooks")
		assert.NoError(t, stop())
	})
}

func TestDroppedObserverHidesNoOtherFailure(t *testing.T) {
	dropped := fmt.Errorf("webhooks: %w", &eventlog.IncarnationError{})
	failure := errors.New("the flush has failed")
	for returned, want := range map[error]error{
		dropped: nil,
		errors.Join(dropped, &eventlog.UnknownObserverError{}): nil,
		fmt.Errorf("all: %w", errors.Join(dropped, failure)):   failure,
	} {
		synctest.Test(t, func(t *testing.T) {
			service := app.New(newStore(t), app.Options{Keep: time.Hour, Logger: new(journal).logger()})
			service.Add(func(context.Context) error { return returned })
			stop := start(t, service)
			synctest.Wait()
			assert.ErrorIs(t, stop(), want)
		})
	}
}
