package differential

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErasureWaitsForRefundsAndSharedJobs(t *testing.T) {
	onEachBackend(t, askerFollowsExportAndRetention, cancellationDuringAnErasureIsCarriedOut, projectionsJobHasItsOwnersAsker)
}

func askerFollowsExportAndRetention(s *jobStore) {
	alp := countersign.Namespace{EventStore: "default", Name: "alp"}
	for key, delay := range map[string]time.Duration{"soon": time.Hour, "distant": 30 * 24 * time.Hour} {
		_, err := guestsMail.Record(countersign.WithTenant(s.of("kim"), alp), s.db, key, &occurrence.RecordOptions{UniqueKey: key, Delay: delay})
		require.NoError(s, err)
	}
	export := func() string {
		var text strings.Builder
		require.NoError(s, storeadmin.Export(s.Context(), s.engine, &text))
		return text.String()
	}
	copied := memory.New()
	require.NoError(s, storeadmin.Import(s.Context(), copied.Store, strings.NewReader(export())))
	for _, db := range []store.Backend{s.db, copied} {
		person, err := ops.EraseDataSubject(s.Context(), db, byOfficer, "kim", nil)
		require.NoError(s, err)
		tenant, err := ops.EraseTenant(s.Context(), db, byOfficer, alp, nil)
		require.NoError(s, err)
		assert.Equal(s, []int{1, 1, 1, 1}, []int{len(person.Remains), len(person.LeftAlone), len(tenant.Remains), len(tenant.LeftAlone)})
	}
	s.verify()

	s.advance(31 * 24 * time.Hour)
	assert.Len(s, s.deliverMails(), 2)
	s.advance(2 * time.Hour)
	_, err := retention.PruneAll(s.Context(), s.db.(retention.Store), retention.Policy{Jobs: time.Hour}, nil)
	require.NoError(s, err)
	assert.NotContains(s, export(), `"table":"data_subjects"`)
}

func cancellationDuringAnErasureIsCarriedOut(s *jobStore) {
	order := flow.Define[int, int]("paid-order", flow.Options{})
	order.Handle(s.worker, func(f *flow.Run, _ int) (int, error) {
		_, err := flow.Step(f, "charge", func(context.Context, string) (int, error) { return 1, nil },
			flow.UndoStep(func(ctx context.Context, _ string, _ int) error {
				_, err := guestsMail.Record(ctx, s.db, "refund", &occurrence.RecordOptions{Delay: time.Minute})
				return err
			}))
		if err != nil {
			return 0, err
		}
		return 0, flow.Sleep(f, "wait", 24*time.Hour)
	})
	for _, id := range []string{"cancelled", "kept"} {
		_, err := order.Start(s.of("lea"), s.db, 1, &occurrence.RecordOptions{ID: id})
		require.NoError(s, err)
	}
	s.work()
	s.schedule(s.Context(), "to lea", occurrence.ScheduleOptions{ID: "lea's", DataSubject: "lea"})

	outcome, err := ops.EraseDataSubject(s.Context(), s.db, byOfficer, "lea", func(done int) bool {
		if done == 1 { // the flows are listed, and only the schedule is removed
			require.NoError(s, order.Ref("cancelled").Cancel(s.Context(), s.db, ""))
		}
		return true
	})

	require.NoError(s, err)
	assert.Len(s, outcome.Remains, 1)
	assert.Equal(s, 1, outcome.Erased.UnfinishedJobs)
	require.Len(s, outcome.NotUndone, 1)
	assert.Equal(s, "kept", outcome.NotUndone[0].ID)
	s.work()
	assert.False(s, s.eraseSubject(byOfficer, "lea").IsComplete)
	s.advance(time.Hour)
	assert.Equal(s, []string{"refund"}, s.deliverMails())
	assert.True(s, s.eraseSubject(byOfficer, "lea").IsComplete)
}

func projectionsJobHasItsOwnersAsker(s *jobStore) {
	db, err := anyOf(s.db.(storetest.Backend))
	require.NoError(s, err)
	s.tell(s.Context(), guestsStays(), "stay-of-max", stayEvent{Guest: "max"})
	s.tell(s.Context(), guestsStays(), "stay-of-mia", stayEvent{Guest: "mia"})
	mails := projection.NewTx(db, "mails", func(ctx context.Context, tx store.Tx, owner string, _ []durable.Record) error {
		_, err := guestsMail.Record(ctx, tx, owner, nil)
		return err
	}, projection.Options{})
	require.NoError(s, mails.CatchUp(s.Context()))

	assert.False(s, s.eraseSubject(byOfficer, "max").IsComplete)
	assert.Len(s, s.deliverMails(), 2)
	outcome := s.eraseSubject(byOfficer, "max")
	assert.True(s, outcome.IsComplete)
	assert.Equal(s, ops.DataSubjectRecords{Jobs: 1, Owners: 1}, outcome.Erased)
}
