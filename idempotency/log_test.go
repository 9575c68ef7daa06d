package idempotency_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
)

func TestLogSaysHowToMakeARefusalFinal(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	var log bytes.Buffer
	post(route(db, func(http.ResponseWriter, *http.Request, *memory.Tx) error { return errors.New("outage") }, logTo(&log)), "a", "")
	assert.NotContains(t, log.String(), "once.Refuse")

	post(route(db, func(_ http.ResponseWriter, r *http.Request, tx *memory.Tx) error {
		return occurrence.Define[int]("remind", occurrence.JobOptions{}).Ref("unknown").Cancel(r.Context(), tx, "")
	}, logTo(&log)), "b", "")
	assert.Contains(t, log.String(), "once.Refuse")
}

func TestLogAndRefusalHaveNoTokenOfAURL(t *testing.T) {
	failure := &url.Error{Op: "Post", URL: "https://hooks.example/T1/secret?token=secret", Err: io.EOF}
	for _, err := range []error{failure, fmt.Errorf("notifying: %w", failure), once.Refuse(failure)} {
		var log bytes.Buffer
		h := route(memory.New(), func(http.ResponseWriter, *http.Request, *memory.Tx) error { return err }, logTo(&log))
		told := post(h, "key", "").Body.String() + post(h, "key", "").Body.String() + log.String()
		assert.Contains(t, told, "hooks.example")
		assert.NotContains(t, told, "secret")
	}
}

func TestLogNamesTheForgottenRollback(t *testing.T) {
	var log bytes.Buffer
	handler := route(postgrestest.New(t, "").Open(), func(w http.ResponseWriter, r *http.Request, tx *postgres.Tx) error {
		_, err := tx.PGX.Exec(r.Context(), "SELECT 1 / $1::int", 0)
		assert.Error(t, err)
		w.WriteHeader(http.StatusConflict)
		return nil
	}, logTo(&log))
	assert.Equal(t, http.StatusConflict, post(handler, "a", "").Code)
	assert.Contains(t, log.String(), "idempotency.Rollback")
}
