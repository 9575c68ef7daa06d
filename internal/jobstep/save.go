package jobstep

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/runner"
)

// patience is how long a step tries to write.
const patience = 30 * time.Second

// Save repeats a write until the store accepts or refuses it. A request that is under way outlasts ctx, and there is at least one.
func Save(ctx context.Context, write func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return runner.Retry{AttemptTimeout: patience}.Do(ctx, write)
}
