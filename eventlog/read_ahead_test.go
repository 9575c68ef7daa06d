package eventlog_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The events of a busy source wait in memory, unless the source is set aside. That happens after 32 MiB, although those
// are far fewer events than PageSize.
func TestBusySourceIsSetAsideAfterManyBytes(t *testing.T) {
	tier.Slow(t)
	for name, test := range map[string]struct{ events, partitions int }{
		"a few pages wait in memory": {events: 20},
		"many pages are read again":  {events: 48, partitions: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				types := []eventlog.EventType{{ID: "edited", Schema: []byte("true")}}
				_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: shop.Namespace.EventStore, Types: types})
				require.NoError(t, err)
				event := eventlog.Event{Type: "edited", Source: "a", Content: []byte(`"` + strings.Repeat("x", 1<<20-100) + `"`)}
				var want, got []uint64
				for n := range test.events {
					_, err := eventlog.NewClient(db, shop).Append(t.Context(), event)
					require.NoError(t, err)
					want = append(want, uint64(n))
				}
				goOn := make(chan struct{})
				observer, err := eventlog.NewObserver(&slowReads{db}, func(_ context.Context, d eventlog.Delivery) error {
					<-goOn
					got = append(got, d.Number)
					return nil
				}, eventlog.ObserverOptions{Name: "index", Sequence: shop})
				require.NoError(t, err)
				ended := make(chan error)
				go func() { ended <- observer.CatchUp(t.Context()) }()

				time.Sleep(100 * time.Millisecond)
				aside, err := db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: eventlog.ObserverKey{Sequence: shop, Name: "index"}})
				require.NoError(t, err)
				assert.Len(t, aside, test.partitions)
				close(goOn)
				require.NoError(t, <-ended)
				assert.Equal(t, want, got)
			})
		})
	}
}

// slowReads lets the handlers begin before the next page is there.
type slowReads struct{ *memory.Store }

func (s *slowReads) ReadEvents(ctx context.Context, req eventlog.ReadEvents) (eventlog.Page, error) {
	time.Sleep(time.Millisecond)
	return s.Store.ReadEvents(ctx, req)
}
