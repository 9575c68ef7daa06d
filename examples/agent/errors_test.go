package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// refuseWith answers in the format of Anthropic's API.
func refuseWith(status int, kind, message string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type":"error","error":{"type":%q,"message":%q}}`, kind, message)
	}
}

// pass runs what is due, in steps of half a minute.
func (w *world) pass(length time.Duration) {
	for range length / (30 * time.Second) {
		w.Advance(30 * time.Second)
		countersigntest.Work(w.t, w.Worker)
	}
}

// problems returns the body of the alerts if they are red. It asks a new process, which has no cached status.
func (w *world) problems() string {
	s := w.newProcess(app.Web)
	_, err := s.Monitor.Status(w.t.Context())
	require.NoError(w.t, err)
	response := httptest.NewRecorder()
	s.newAdminServer("").Handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/alerts", nil))
	if response.Code == http.StatusOK {
		return ""
	}
	return response.Body.String()
}

func TestRefusedAccountDelaysAllWorkAndRaisesTheAlarm(t *testing.T) {
	for name, refusal := range map[string]http.HandlerFunc{
		"credit":         refuseWith(http.StatusBadRequest, "invalid_request_error", "Your credit balance is too low to access the Anthropic API."),
		"spending limit": refuseWith(http.StatusBadRequest, "invalid_request_error", "You have reached your specified workspace API usage limits."),
		"revoked key":    refuseWith(http.StatusUnauthorized, "authentication_error", "invalid x-api-key"),
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.faults["/messages"] = refusal
			w.faults["/summaries"] = refusal
			w.mustPut("")
			w.addDocuments("One.")
			pipeline := w.startPipeline("first", 10)
			w.pass(45 * time.Minute)
			assert.NotEmpty(t, w.problems())

			clear(w.faults)
			w.approveAndFinish()
			assert.Equal(t, "done", w.storedState())
			batch, err := pipeline.Wait(t.Context(), w.db)
			require.NoError(t, err)
			assert.Zero(t, batch.Failed)
			assert.Empty(t, w.problems())
		})
	}
}

func TestOutageHoldsDocumentsAndRaisesTheAlarm(t *testing.T) {
	w := newWorld(t)
	w.faults["/summaries"] = refuseWith(529, "overloaded_error", "Overloaded")
	w.addDocuments("One.", "", "Three.")
	pipeline := w.startPipeline("first", 10)
	w.pass(15 * time.Minute)
	assert.NotEmpty(t, w.problems())

	clear(w.faults)
	held, err := ops.List(t.Context(), w.db, ops.Filter{State: "held"})
	require.NoError(t, err)
	require.Len(t, held.Items, 3)
	_, err = ops.DoAll(t.Context(), w.db, ops.Decision{Action: ops.Retry, Operator: "ann", Reason: "it is back"}, held.Items, nil)
	require.NoError(t, err)
	w.FinishFlows(w.Worker)
	batch, err := pipeline.Wait(t.Context(), w.db)
	require.NoError(t, err)
	assert.Equal(t, 1, batch.Failed, "only the empty document is skipped")
	assert.Empty(t, w.problems())
}

func TestTooLargeOrDeletedDocumentIsSkipped(t *testing.T) {
	w := newWorld(t)
	w.addDocuments("One.", "Two.")
	w.faults["/summaries"] = answerWith(http.StatusServiceUnavailable)
	pipeline := w.startPipeline("first", 10)
	countersigntest.Work(t, w.Worker)

	_, err := w.db.DB().Exec("DELETE FROM documents WHERE id = 1")
	require.NoError(t, err)
	w.faults["/summaries"] = refuseWith(http.StatusRequestEntityTooLarge, "request_too_large", "The request is too large.")
	w.FinishFlows(w.Worker)
	batch, err := pipeline.Wait(t.Context(), w.db)
	require.NoError(t, err)
	assert.Equal(t, 2, batch.Failed)
}

func TestUnknownRefusalOfEveryDocumentRaisesTheAlarm(t *testing.T) {
	w := newWorld(t)
	w.faults["/summaries"] = refuseWith(http.StatusBadRequest, "invalid_request_error", "max_tokens: must be positive")
	w.addDocuments(slices.Repeat([]string{"Text."}, 10)...)
	_, err := w.finishPipeline("first", 100)
	require.NoError(t, err)
	assert.NotEmpty(t, w.problems())
}

func TestPageThatWaitsForTheLimitRaisesNoAlarm(t *testing.T) {
	w := newWorld(t)
	w.addDocuments("One.")
	w.startPipeline("first", 10)
	w.Advance(pageSize * callTimeout / 8) // as long as the last document of a page can wait
	assert.Empty(t, w.problems())
}
