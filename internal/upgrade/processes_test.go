//go:build unix && releases

package upgrade

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The release finds the row of a process sound. Its own bare claim has no such row, so only the lease tells of it.
func (p pair) listProcessesBesideTheRelease() {
	before := p.do(p.older, peer.Verify)
	p.do(p.newer, peer.Record, "n0/leased")
	p.do(p.older, peer.Lease)
	w := occurrence.NewWorker(p.db, countersign.Scope{EventStore: "elsewhere"}, occurrence.WorkerOptions{})
	w.Handle("idle", func(context.Context, occurrence.Claimed) error { return nil })
	ctx, stop := context.WithCancel(p.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = w.Run(ctx) })

	var list ops.ProcessList
	require.EventuallyWithT(p, func(t *assert.CollectT) {
		var err error
		list, err = ops.ReadProcesses(ctx, p.db)
		require.NoError(t, err)
		require.Len(t, list.Processes, 1)
	}, processes.Patience, 50*time.Millisecond)
	assert.Equal(p, []string{"old"}, list.Unlisted)
	assert.Equal(p, before, p.do(p.older, peer.Verify))
}
