package checks

import (
	"context"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
)

// withMetrics is the set-up of docs/run/observing.md. It calls use while the store is open.
func withMetrics(ctx context.Context, path string, admin *http.ServeMux, use func(*sqlite.Store)) error {
	registry := prometheus.NewRegistry()
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(registry))
	if err != nil {
		return err
	}
	telemetry := otel.Options{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter))}

	db, err := sqlite.Open(ctx, path, &sqlite.Options{Telemetry: otel.New(telemetry)})
	if err != nil {
		return err
	}
	defer db.Close()
	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	if err := otel.RegisterGauges(service.Monitor, telemetry); err != nil {
		return err
	}
	admin.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	use(db)
	return nil
}

func TestSetUpOfTheGuideServesMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		admin := http.NewServeMux()
		response := httptest.NewRecorder()
		err := withMetrics(t.Context(), filepath.Join(t.TempDir(), "shop.db"), admin, func(db *sqlite.Store) {
			require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", 1999))
			admin.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		})
		require.NoError(t, err)
		assert.Regexp(t, `countersign_jobs_waiting\{.*trigger="send-invoice".*\} 1`, response.Body.String())
		assert.Contains(t, response.Body.String(), `operation="record jobs"`)
	})
}
