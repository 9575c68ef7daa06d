package app_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Each event has a source of its own, and the fourth one hangs. Two calls overlap in each minute.
func TestEventThatHangsRepeatsNoOtherEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		types := []eventlog.EventType{{ID: "placed", Schema: []byte("true")}}
		_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
		require.NoError(t, err)
		for i := range 10 {
			_, err := eventlog.NewClient(db, orderLog).Append(t.Context(), eventlog.Event{Type: "placed", Source: strconv.Itoa(i), Content: []byte("1")})
			require.NoError(t, err)
		}
		var mails atomic.Int64
		sendMail := func(ctx context.Context, d eventlog.Delivery) error {
			if d.Number == 3 {
				<-ctx.Done()
				return ctx.Err()
			}
			mails.Add(1)
			return nil
		}
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), 55*time.Second)
			var calls sync.WaitGroup
			for range 2 {
				calls.Go(func() {
					assert.NoError(t, runWithObserver(ctx, db, app.New(db, app.Options{Keep: time.Hour}), sendMail))
				})
			}
			calls.Wait()
			cancel()
			time.Sleep(time.Minute)
		}
		assert.EqualValues(t, 9, mails.Load())
	})
}
