package ack_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestGateInheritsALongerStopTimeout(t *testing.T) {
	const long, short = 40 * time.Second, time.Second
	for name, c := range map[string]struct{ service, gate, want time.Duration }{
		"default":               {want: ack.DefaultStopTimeout},
		"patient service":       {service: long, want: long},
		"hasty service":         {service: short, want: ack.DefaultStopTimeout},
		"own timeout":           {service: long, gate: short, want: short},
		"own timeout of 10 sec": {service: long, gate: ack.DefaultStopTimeout, want: ack.DefaultStopTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				contract := payments()
				contract.Lease.Length = time.Hour
				g, err := ack.NewGate(db, contract, ack.Options{StopTimeout: c.gate, Logger: quiet})
				require.NoError(t, err)
				source := newBroker(message("a", ""))
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				var granted time.Duration
				charge := func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
					stop()
					stoppedAt := time.Now()
					<-ctx.Done()
					granted = time.Since(stoppedAt)
					return ack.Evidence{ID: "charge"}, nil
				}
				service := app.New(db, app.Options{StopTimeout: c.service, Logger: quiet})
				service.Add(func(ctx context.Context) error { return g.Run(ctx, source, charge) })
				require.NoError(t, service.Run(ctx))
				assert.Equal(t, c.want, granted)
				assert.Equal(t, []string{"ack"}, source.told["a"])
			})
		})
	}
}
