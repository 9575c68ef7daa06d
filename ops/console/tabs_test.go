package console_test

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var currentTabPattern = regexp.MustCompile(`aria-current="page">(.*?)</a>`)

func (p page) currentTab() string { return textOf(currentTabPattern.FindStringSubmatch(p.main())[1]) }

func TestListOpensOnATabWithRecords(t *testing.T) {
	const jobs, flows = "?page=list&kind=job", "?page=list&kind=job&name=flow:*"
	db := memory.New()
	ann := newClient(t, db, "ann")
	assert.Equal(t, "Needs attention 0", ann.get(jobs).currentTab())

	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	checkout := flow.Define[bool, string]("checkout", flow.Options{})
	checkout.Handle(worker, func(f *flow.Run, isLost bool) (string, error) {
		return flow.Call(f, "charge", func(context.Context, string) (string, error) {
			if isLost {
				return "", errors.New("no answer")
			}
			return "paid", nil
		}, nil)
	})
	_, err := checkout.Start(t.Context(), db, false, &occurrence.RecordOptions{ID: "order-1"})
	require.NoError(t, err)
	waiting := ann.get(jobs)
	assert.Equal(t, "Waiting 1", waiting.currentTab())
	assert.Contains(t, waiting.text(), "order-1")
	assert.Equal(t, "Needs attention 0", waiting.click("Needs attention 0").currentTab(), "an empty tab can be chosen")

	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	assert.Equal(t, "Completed", ann.get(flows).currentTab())

	_, err = checkout.Start(t.Context(), db, true, &occurrence.RecordOptions{ID: "order-2"})
	require.NoError(t, err)
	_, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	assert.Equal(t, "Needs attention 1", ann.get(flows).currentTab())
	assert.Contains(t, ann.get(flows).text(), "order-2")
	assert.Equal(t, "All 1", ann.get("?page=list").currentTab(), "the flow and its call count once")
	assert.NotContains(t, ann.get("?page=list").text(), "Jobs 1")

	require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "stock"}))
	assert.Contains(t, ann.get("?page=list&kind=effect").text(), "stock")
}
