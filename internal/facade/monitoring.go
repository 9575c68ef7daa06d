package facade

import (
	"context"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// WatchWrites makes a small write to the store about once a minute, until stop is called. From that write, the monitors
// of db learn whether the store can write. The process is not listed for operators.
func WatchWrites(ctx context.Context, db any) (stop func()) {
	return runner.Report(ctx, db, port.Duty{}, "")
}
