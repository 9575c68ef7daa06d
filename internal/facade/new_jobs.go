package facade

import (
	"context"
	"log/slog"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// NewJobs is the table new_jobs of a store, whose rows a server turns into jobs.
type NewJobs struct{ table port.NewJobs }

// NewJobsOf returns the table of a store. If db has none, the error is a [*countersign.MalformedError].
func NewJobsOf(db any) (*NewJobs, error) {
	table, err := runner.NewJobsOf(db)
	if err != nil {
		return nil, err
	}
	return &NewJobs{table}, nil
}

// Take takes the rows that are there now.
func (n *NewJobs) Take(ctx context.Context, log *slog.Logger) error {
	_, err := runner.TakeNewJobs(ctx, n.table, log)
	return err
}

// KeepTaking takes rows until ctx ends or the store is closed.
func (n *NewJobs) KeepTaking(ctx context.Context, log *slog.Logger) {
	_ = runner.KeepTakingNewJobs(ctx, n.table, log) // it only says which of the two
}
