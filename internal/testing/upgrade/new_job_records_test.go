//go:build unix

package upgrade

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// newJob leaves a row in new_jobs that no worker has taken. It goes through the driver, because MongoDB has no SQL.
func (f *filling) newJob() {
	now := f.clock.Now()
	insert := backendtest.InsertNewJobs(now, backendtest.NewJobRow{
		"number": int64(-1), "kind": "invoice", "payload": `{"order": 7}`, "id": "order-7", "priority": int64(3),
		"order_key": "ann", "unique_key": "order-7", "limit_key": "printer", "tenant": "eu", "event_store": "with rows",
		"cause": string(countersign.CauseOf(f.ctx)), "traceparent": tracing{}.Trace(f.ctx), "tracestate": "shop=1",
		"due_at": now.Add(time.Hour).UnixMicro(), "data_subject": "customer-7", "meta": "request=r-7",
	})
	err := engine.DriverOf(processes.EngineOf(f.db)).Transact(f.ctx, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, insert)
	})
	require.NoError(f, err)
}
