package console_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErrorOfACallInDoubtIsShownOnlyWithPayloads(t *testing.T) {
	db := memory.New()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	checkout := flow.Define[int, string]("checkout", flow.Options{})
	checkout.Handle(worker, func(f *flow.Run, _ int) (string, error) {
		return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("card " + incident.Secret) }, nil)
	})
	_, err := checkout.Start(t.Context(), db, 1, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	countersigntest.Work(t, worker)

	ann := newClient(t, db, "ann")
	pages := []string{"?page=overview", "?page=search&q=order-1", "?page=list&kind=delivery", "?page=list&state=in_doubt"}
	for _, link := range pages {
		assert.Contains(t, ann.get(link).text(), incident.Secret, link)
	}
	for _, p := range ann.as("blind").crawl(pages...) {
		assert.NotContains(t, p.html, incident.Secret, p.url)
	}
}

func TestPageOfAJobKindDoesNotCallAJobInDoubtFine(t *testing.T) {
	page := newClient(t, incident.New(t, "").DB, "ann").get("?page=overview&kind=trigger&name=" + incident.Checkout.Trigger()).text()
	assert.Contains(t, page, "1 flow has a call in doubt")
	assert.NotContains(t, page, "Work moves")
}
