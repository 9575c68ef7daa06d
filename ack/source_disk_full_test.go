package ack_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

var errDiskFull = &store.UnavailableError{Reason: "disk full"}

// A nearlyFullStore has no space for the commits of handlers until a time. The small writes that count attempts fit.
type nearlyFullStore struct {
	*memory.Store
	until time.Time
}

func (s *nearlyFullStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	return s.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		if err := body(ctx, tx); err != nil || time.Now().After(s.until) {
			return err
		}
		return errDiskFull
	})
}

func TestOnlyACommitWithoutSpaceCostsAMessageNoAttempt(t *testing.T) {
	for name, test := range map[string]struct {
		returned error
		want     []string
	}{
		"the commit fails":  {},
		"the handler fails": {errDiskFull, []string{"a rejected"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newLeasingBroker(&leasingBroker{})
				b.send("", "a")
				db := &nearlyFullStore{Store: memory.New(), until: time.Now().Add(5 * time.Minute)}
				startOnce(t, b, db, ack.Options{AttemptLimit: 2}, func(context.Context, ack.Message) error { return test.returned })
				time.Sleep(10 * time.Minute)
				assert.Equal(t, test.want, b.departures())
				answer, err := db.ReadAnswer(t.Context(), "h", "a")
				assert.NoError(t, err)
				assert.Equal(t, test.returned == nil, answer != nil, "it has an answer")
			})
		})
	}
}
