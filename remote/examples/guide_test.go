// Package examples_test runs the Go code of the pages on remote, and python/scorer.py. The tests of the command run the other examples.
package examples_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type Invoice struct{ Order string }

var SendInvoice = occurrence.Define[Invoice]("send-invoice", occurrence.JobOptions{})

func TestGoCodeOfTheGuideWorks(t *testing.T) {
	const token = "0123456789abcdef"
	ctx := t.Context()
	db := memory.New()
	defer db.Close()
	mux := http.NewServeMux()
	server := httptest.NewServer(mux)
	defer server.Close()
	url := server.URL
	var sent []Invoice
	sendInvoice := func(_ context.Context, i Invoice, _ occurrence.Claimed) error {
		sent = append(sent, i)
		return nil
	}

	path, handler, err := remote.NewHandler(db, remote.Options{
		Authenticate: remote.Tokens(map[string]remote.Caller{token: {
			Name:   "mailer",
			Scopes: []countersign.Scope{countersign.DefaultScope()},
			Rights: []remote.Right{remote.Record, remote.Work, remote.Define},
		}}),
	})
	require.NoError(t, err)
	defer handler.Close()
	mux.Handle(path, handler)

	client := remote.NewClient(nil, url, remote.ClientOptions{Token: token})
	defer client.Close()
	_, err = SendInvoice.Record(ctx, client, Invoice{Order: "42"}, &occurrence.RecordOptions{ID: "42"})
	require.NoError(t, err)

	worker := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{})
	SendInvoice.Handle(worker, sendInvoice)

	_, err = worker.RunDue(ctx)
	require.NoError(t, err)
	assert.Equal(t, []Invoice{{Order: "42"}}, sent)
}
