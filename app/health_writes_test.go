package app_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A failingDriver can always read. Its transactions fail while it has an error.
type failingDriver struct {
	driver.Driver
	err atomic.Pointer[error]
}

func (d *failingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.err.Load(); err != nil {
		return *err
	}
	return d.Driver.Transact(ctx, body)
}

func TestAlertsWhileWritesFail(t *testing.T) {
	secret := errors.New("password of ann")
	for _, role := range []app.Role{app.Web, app.Worker} {
		synctest.Test(t, func(t *testing.T) {
			failing := &failingDriver{Driver: engine.DriverOf(newStore(t).Store)}
			db := engine.New(failing, engine.Options{BusyTimeout: time.Second, OneWriter: true})
			service := app.New(db, app.Options{Role: role, Logger: new(journal).logger()})
			mail.Handle(service.Worker, ignoreMail)
			stop := start(t, service)
			alerts := service.Alerts(observe.Limits{})
			const untilNextWrite = time.Minute + time.Second

			for _, c := range []struct {
				err      error
				problems string
			}{
				{&store.UnavailableError{Reason: "disk full", Err: secret}, `["writes to the store fail: its disk is full"]`},
				{&store.ReadOnlyError{Err: secret}, `["writes to the store fail: it is read-only"]`},
				{&store.UnusableError{Reason: secret.Error()}, `["writes to the store fail"]`},
				{&store.BusyError{Waited: time.Second}, `[]`},
				{&store.NotTakenError{Err: context.DeadlineExceeded}, `[]`},
				{&store.ReadOnlyError{}, `[]`}, // of OpenReadOnly
			} {
				failing.err.Store(&c.err)
				time.Sleep(untilNextWrite)
				response := httptest.NewRecorder()
				alerts.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
				assert.Contains(t, response.Body.String(), `"problems":`+c.problems, role)
				assert.NotContains(t, response.Body.String(), secret.Error())
				assert.Equal(t, c.problems == `[]`, response.Code == http.StatusOK)
				assert.Equal(t, http.StatusOK, statusOf(t, service.Health()))
				assert.Equal(t, http.StatusOK, statusOf(t, service.Monitor.Handler(observe.Limits{})), "the probe without app")

				failing.err.Store(nil)
				time.Sleep(untilNextWrite)
				assert.Equal(t, http.StatusOK, statusOf(t, alerts), "after %v", c.err)
			}
			list, err := ops.ReadProcesses(t.Context(), db)
			require.NoError(t, err)
			assert.Equal(t, role == app.Web, len(list.Processes) == 0, "only a process with duties is listed")

			failing.err.Store(&secret)
			time.Sleep(untilNextWrite)
			require.NoError(t, stop())
			assert.Equal(t, http.StatusOK, statusOf(t, alerts), "no later write could end the alarm")
		})
	}
}
