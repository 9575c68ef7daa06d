package engine_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// A lateDriver begins no transaction before mayBegin is closed.
type lateDriver struct {
	driver.Driver
	mayBegin chan struct{}
}

func (d lateDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	<-d.mayBegin
	return d.Driver.Transact(ctx, body)
}

// The owner's label is not stored yet when the later requests of its batch are decided.
func TestOwnerGoesToTheFirstTenantThatWritesInABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := lateDriver{engine.DriverOf(memory.New().Store), make(chan struct{})}
		db := engine.New(late, engine.Options{BusyTimeout: time.Minute})
		var running sync.WaitGroup
		queue := func(tenant string, position uint64, want error) {
			running.Go(func() {
				_, err := db.CommitOwner(t.Context(), durable.Commit{
					Owner: "booking-7", Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: "request-1"},
					State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
					Label: &durable.OwnerLabel{Tenant: countersign.Namespace{EventStore: "hotels", Name: tenant}},
				})
				assert.Equal(t, want, err, tenant)
			})
			synctest.Wait()
		}
		queue("sun", 5, &durable.PositionConflictError{Owner: "booking-7", Expected: 5})
		queue("alp", 0, nil)
		queue("sea", 0, &durable.OtherTenantError{Owner: "booking-7"})
		close(late.mayBegin)
		running.Wait()
	})
}
