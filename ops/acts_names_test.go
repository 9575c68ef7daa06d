package ops_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// titlesOfActs names each act by itself, as if it were alone on its page.
func titlesOfActs(t *testing.T, db store.Backend) (all []string) {
	t.Helper()
	for f := (ops.ActFilter{Limit: 1}); ; {
		page, err := ops.ListActs(t.Context(), db, f)
		require.NoError(t, err)
		if len(page.Acts) > 0 && page.Acts[0].Title != "" {
			all = append(all, page.Acts[0].Title)
		}
		if f.After = page.Next; f.After == "" {
			break
		}
	}
	return all
}

func TestActsHaveTheUsersOwnIDsUntilTheErasure(t *testing.T) {
	shop := incident.New(t, "")
	job := firstOf(t, shop.DB, countersign.JobSubject)
	call := firstOf(t, shop.DB, countersign.DeliverySubject)
	annDoes(t, shop.DB, ops.Retry, job)
	annDoes(t, shop.DB, ops.Found, call)
	annDoes(t, shop.DB, ops.Skip, firstOf(t, shop.DB, countersign.EffectSubject))
	require.NoError(t, shop.DB.RecordAct(t.Context(), audit.Act{Operator: "ann", Action: "look", Subject: "job/no-id"}))
	assert.ElementsMatch(t, []string{"send-invoice order-1", "call charge of flow:checkout order-4", "outbox message mail of order-6"}, titlesOfActs(t, shop.DB))
	assert.Empty(t, titlesOfActs(t, adapter.Of(shop.DB)))

	shop.Advance(time.Second)
	for _, s := range []countersign.Subject{job.Subject, call.Cause, "owner/order-6"} {
		annDoes(t, shop.DB, ops.Erase, ops.Item{Subject: s})
	}
	assert.Empty(t, titlesOfActs(t, shop.DB))
}

func TestActOnAChildNamesTheFirstFlowOfItsFamily(t *testing.T) {
	s := newFlowShop(t, byInput)
	child := show(t, s.db, s.start("parent")).Verdict.Subject
	require.NoError(t, s.do(child, ops.Decision{Action: ops.Retry}))
	assert.Equal(t, []string{"flow:part photo of flow:checkout parent"}, titlesOfActs(t, s.db))
}
