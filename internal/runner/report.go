package runner

import (
	"context"
	"sync"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
)

// Report lists this process with a duty in the store that db is or embeds: see [registry.Processes]. It does nothing
// for any other db, such as the client of a server. Call leave when the runner has drained, because its leases name it
// until then.
func Report(ctx context.Context, db any, d registry.Duty, worker string) (leave func()) {
	p := port.Of(db)
	if p == nil || p.IsTx() {
		return func() {}
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	var reporting sync.WaitGroup
	reporting.Go(func() { p.Processes().Report(ctx, d, worker) })
	return func() {
		stop()
		reporting.Wait()
	}
}
