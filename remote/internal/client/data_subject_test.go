package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRemoteJobsCarryAndInheritTheirDataSubjectAndTenant(t *testing.T) {
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	acme := countersign.Namespace{EventStore: "default", Name: "acme"}
	byAnn := ops.Decision{Operator: "ann", Reason: "asked", DryRun: true}
	inWorld(t, func(t *testing.T, w *world) {
		for _, subject := range []string{"ada", ""} {
			_, err := invoice.Record(countersign.WithDataSubject(t.Context(), subject), w.client, 1, &occurrence.RecordOptions{Scope: acme.Scope()})
			require.NoError(t, err)
		}
		worker := occurrence.NewWorker(w.client, acme.Scope(), occurrence.WorkerOptions{Logger: quiet})
		invoice.Handle(worker, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			if _, err := mail.Record(ctx, w.client, 1, &occurrence.RecordOptions{UniqueKey: "shared"}); err != nil {
				return err
			}
			_, err := mail.Record(ctx, w.client, 2, nil)
			return err
		})
		require.ErrorIs(t, w.run(worker.Run)(), context.Canceled)
		pass(time.Hour)
		_, err := retention.PruneAll(t.Context(), w.db, retention.Policy{Jobs: time.Minute}, nil)
		require.NoError(t, err)

		ofAda, err := ops.EraseDataSubject(t.Context(), w.db, byAnn, "ada", nil)
		require.NoError(t, err)
		assert.Equal(t, 1, ofAda.Erased.Jobs)
		ofAcme, err := ops.EraseTenant(t.Context(), w.db, byAnn, acme, nil)
		require.NoError(t, err)
		assert.Equal(t, 3, ofAcme.Found.Jobs, "also the shared job, for which the tenant has asked")
	})
}

func TestRemoteJobInheritsTheSubjectThatItsUniqueKeyNames(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		for _, key := range []string{"invoice/ada", "invoice/adam"} {
			_, err := invoice.Record(countersign.WithDataSubject(t.Context(), "ada"), w.client, 1, &occurrence.RecordOptions{UniqueKey: key})
			require.NoError(t, err)
		}
		outcome, err := ops.EraseDataSubject(t.Context(), w.db, ops.Decision{Operator: "ann", Reason: "asked"}, "ada", nil)
		require.NoError(t, err)
		require.Len(t, outcome.Remains, 2)
		assert.Contains(t, outcome.Remains[0].Obstacle, "names this subject")
		assert.NotContains(t, outcome.Remains[1].Obstacle, "names this subject")
		assert.Zero(t, outcome.Erased)
	})
}
