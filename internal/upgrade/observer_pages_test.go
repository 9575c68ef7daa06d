//go:build unix && releases

package upgrade

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"syscall"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// killAtEvent is the environment variable with the number of the event at which TestPageObserverProcess is killed.
const killAtEvent = "COUNTERSIGN_TEST_KILL_AT_EVENT"

func newPageCopier(t *testing.T, db store.Backend, copied func(eventlog.Delivery)) *eventlog.Observer {
	options := peer.CopierOptions
	options.PageSize = 8
	observer, err := eventlog.NewTxPageObserver(peer.TxLog{Backend: db}, func(ctx context.Context, tx store.Backend, page []eventlog.Delivery) error {
		for _, d := range page {
			if err := peer.CopyEvent(ctx, tx, d); err != nil {
				return err
			}
			copied(d)
		}
		return nil
	}, options)
	require.NoError(t, err)
	return observer
}

func TestPageObserverProcess(t *testing.T) {
	db, _ := processes.Open(t)
	observer := newPageCopier(t, db, func(d eventlog.Delivery) {
		if fmt.Sprint(d.Number) == os.Getenv(killAtEvent) {
			assert.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGKILL))
		}
	})
	require.NoError(t, observer.Run(t.Context()))
}

// A process is killed in the middle of a page, after it has committed other pages and set a partition aside. The
// release takes over, and sets another partition aside. Then pages take over again.
func TestReleaseTakesOverFromAKilledPageObserver(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	program := releasedProgram(t)
	processes.AtEachPlace(t, func(t *testing.T, at processes.Place) {
		withPair(t, program, at, func(p pair) {
			p.do(p.older, peer.Prepare)
			key := eventlog.ObserverKey{Sequence: peer.CopierOptions.Sequence, Name: peer.CopierOptions.Name}
			want := map[string][]string{}
			appendEvents := func(from, before int) {
				req := eventlog.AppendEvents{Sequence: key.Sequence}
				for n := from; n < before; n++ {
					source, content := fmt.Sprint("source-", n%7), strconv.Itoa(n)
					req.Events = append(req.Events, eventlog.Event{Type: "done", Source: source, Content: []byte(content)})
					want[source] = append(want[source], content)
				}
				_, err := p.db.AppendEvents(t.Context(), req)
				require.NoError(t, err)
			}

			appendEvents(0, 40)
			output, err := processes.Command(t, os.Args[0], "TestPageObserverProcess", at, killAtEvent+"=20").Output()
			require.EqualError(t, err, "signal: killed", "%s", output)
			p.do(p.older, peer.Observe)

			appendEvents(40, 60)
			ctx, stop := context.WithTimeout(t.Context(), processes.Patience)
			observer := newPageCopier(t, p.db, func(eventlog.Delivery) {})
			var running sync.WaitGroup
			running.Go(func() { assert.ErrorIs(t, observer.Run(ctx), context.Canceled) })
			assert.NoError(t, eventlog.WaitCaughtUp(ctx, p.db, key))
			stop()
			running.Wait()

			got := map[string][]string{}
			for e, err := range eventlog.Events(t.Context(), p.db, eventlog.ReadEvents{Sequence: peer.EventCopies}) {
				require.NoError(t, err)
				got[e.Source] = append(got[e.Source], string(e.Content))
			}
			assert.Equal(t, want, got)
		})
	})
}
