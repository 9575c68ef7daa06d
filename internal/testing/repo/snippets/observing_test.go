package snippets_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// statusOfGet returns the status with which a handler answers a GET request.
func statusOfGet(handler http.Handler, url string) int {
	request := httptest.NewRequest(http.MethodGet, url, nil)
	if user := request.URL.User; user != nil {
		password, _ := user.Password()
		request.SetBasicAuth(user.Username(), password)
	}
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, request)
	return response.Code
}

func TestObservingAlertsOfLateJobAndStaysHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		service := app.New(db, app.Options{})
		mux := http.NewServeMux()

		mux.Handle("GET /healthz", service.Health()) // for your orchestrator or load balancer

		admin := http.NewServeMux()
		admin.Handle("GET /alerts", service.Alerts(observe.Limits{})) // for your monitoring
		service.ServeAdmin(&http.Server{Addr: ":9090", Handler: admin})

		limits := observe.Limits{JobAge: time.Hour} // jobs may wait longer than other work

		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", 1999))
		assert.Equal(t, http.StatusOK, statusOfGet(admin, "/alerts"))

		time.Sleep(11 * time.Minute)
		assert.Equal(t, http.StatusServiceUnavailable, statusOfGet(admin, "/alerts"))
		assert.Equal(t, http.StatusOK, statusOfGet(service.Alerts(limits), "/"))
		assert.Equal(t, http.StatusOK, statusOfGet(mux, "/healthz"))
	})
}

func TestObservingWithALongerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		service := app.New(db, app.Options{})

		service.Monitor = observe.New(db, observe.Options{Interval: 2 * time.Minute}) // before Alerts and RegisterGauges

		alerts := service.Alerts(observe.Limits{Age: time.Second})
		assert.Equal(t, http.StatusOK, statusOfGet(alerts, "/"))
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", 1999))
		time.Sleep(time.Minute)
		assert.Equal(t, http.StatusOK, statusOfGet(alerts, "/"), "the store was not read again")
		time.Sleep(time.Minute)
		assert.Equal(t, http.StatusServiceUnavailable, statusOfGet(alerts, "/"))
	})
}

// mountConsole also passes its routes to use, so that a test needs no port.
func mountConsole(db store.Backend, service *app.Service, use func(http.Handler)) error {
	page, err := console.New(db, console.BasicAuth(os.Getenv("CONSOLE_PASSWORD")))
	if err != nil {
		return err
	}
	admin := http.NewServeMux()
	admin.Handle("/console/", page)
	service.ServeAdmin(&http.Server{Addr: ":9090", Handler: admin})
	use(admin)
	return nil
}

func TestConsoleOnAdminServerNeedsPassword(t *testing.T) {
	t.Setenv("CONSOLE_PASSWORD", "secret")
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		err := mountConsole(db, app.New(db, app.Options{}), func(admin http.Handler) {
			assert.Equal(t, http.StatusOK, statusOfGet(admin, "http://ann:secret@example.com/console/"))
			assert.Equal(t, http.StatusUnauthorized, statusOfGet(admin, "/console/"))
		})
		require.NoError(t, err)
	})
}
