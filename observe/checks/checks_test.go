// Package checks tests the alert rules and the dashboard with Prometheus' own parser. It is a module of its own, so that those who
// use observe/otel don't depend on Prometheus.
package checks

import (
	"context"
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.yaml.in/yaml/v3"
)

// An erasingStore has an unfinished erasure, as MongoDB can.
type erasingStore struct{ store.Wrapper }

func (erasingStore) ListErasures(context.Context) ([]retention.Erasure, error) {
	return []retention.Erasure{{Owner: "ann", Since: time.Now()}}, nil
}

// neglectedStore returns a store in which work of every kind is late, failing or stuck.
func neglectedStore(t *testing.T) observe.Store {
	t.Helper()
	database := countersigntest.Memory(t)
	db := database.Open()
	incident.CauseRandom(t, 1, db, database.Now(), database.Advance)
	flows := incident.NewFlowTrouble(db)
	flows.Deadlock(t)
	flows.LeaveUnread(t, "bill-1")
	flows.Spin(t, "ann", 0, database.Advance)
	incident.FillLimits(t, db)
	incident.BlockOrderKey(t, db)
	incident.GiveUp(t, db, "pay:1", incident.Exhausted)
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "pay:2", Delivery: "d", Malformed: "no amount"})
	require.NoError(t, err)
	incident.InsertRows(t, db.Store, 0, incident.Row{})
	incident.RunRetention(t, db, retention.Policy{Answers: 1000 * time.Hour})
	return erasingStore{store.Wrap(db)}
}

// scraped returns a registry with all metrics.
func scraped(t *testing.T) *prometheus.Registry {
	t.Helper()
	registry := prometheus.NewRegistry()
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(registry))
	require.NoError(t, err)
	o := otel.Options{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter))}
	require.NoError(t, otel.RegisterGauges(observe.New(neglectedStore(t), observe.Options{}), o))
	_, end := otel.New(o).Begin(t.Context(), countersign.Operation{Name: countersign.HandleJob, Kind: "send"})
	end(countersign.Result{})
	return registry
}

// exported returns the labels of each metric as Prometheus gets them.
func exported(t *testing.T) map[string][]string {
	t.Helper()
	families, err := scraped(t).Gather()
	require.NoError(t, err)
	all := map[string][]string{}
	for _, f := range families {
		labels := []string{"job", "instance"} // Prometheus adds them
		for _, l := range f.Metric[0].Label {
			labels = append(labels, l.GetName())
		}
		if f.Metric[0].Histogram == nil {
			all[f.GetName()] = labels
			continue
		}
		for _, suffix := range []string{"_count", "_sum", "_bucket"} {
			all[f.GetName()+suffix] = labels
		}
		all[f.GetName()+"_bucket"] = append(slices.Clone(labels), "le")
	}
	return all
}

var variables = strings.NewReplacer("$__rate_interval", "5m", "$job", "shop")

// check parses an expression, and checks that its metrics and labels exist. It returns the metrics.
func check(t *testing.T, exported map[string][]string, expr string) (metrics []string) {
	t.Helper()
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(variables.Replace(expr))
	require.NoError(t, err, expr)
	parser.Inspect(parsed, func(n parser.Node, above []parser.Node) error {
		metric, ok := n.(*parser.VectorSelector)
		if !ok {
			return nil
		}
		metrics = append(metrics, metric.Name)
		if !assert.Contains(t, exported, metric.Name, expr) {
			return nil
		}
		for _, m := range metric.LabelMatchers {
			if m.Name != "__name__" {
				assert.Contains(t, exported[metric.Name], m.Name, expr)
			}
		}
		for _, a := range above {
			if by, ok := a.(*parser.AggregateExpr); ok {
				assert.Subset(t, exported[metric.Name], by.Grouping, expr)
			}
		}
		return nil
	})
	return metrics
}

func TestAlerts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var file struct {
			Groups []struct {
				Rules []struct {
					Alert, Expr string
					Annotations struct{ Summary, Description string }
				}
			}
		}
		content, err := os.ReadFile("../alerts.yml")
		require.NoError(t, err)
		require.NoError(t, yaml.Unmarshal(content, &file))
		command, label := regexp.MustCompile("`countersign (status|list|show RECORD)`"), regexp.MustCompile(`\$labels\.(\w+)`)
		known := exported(t)
		alerts := map[string]string{} // expressions, by their metrics
		for _, r := range file.Groups[0].Rules {
			for _, metric := range check(t, known, r.Expr) {
				alerts[metric] = r.Expr
				for _, l := range label.FindAllStringSubmatch(r.Annotations.Summary+r.Annotations.Description, -1) {
					assert.Contains(t, known[metric], l[1], r.Alert)
					if strings.Contains(r.Expr, " by (") {
						assert.Regexp(t, `by \([^)]*\b`+l[1]+`\b`, r.Expr, r.Alert)
					}
				}
			}
			assert.NotEmpty(t, r.Annotations.Summary, r.Alert)
			assert.Regexp(t, command, r.Annotations.Description, r.Alert)
		}
		assert.Regexp(t, `by \(job\) .*\[1d\].* unless .*by \(job\)`, alerts["countersign_store_up"], "one service can be silent")
		for metric := range known {
			switch {
			case strings.HasSuffix(metric, "_oldest_age_seconds"): // the limit of ops.Overview.NeedsAttention
				assert.Regexp(t, `^max by \([^)]*\) \(`+metric+`\) > 600$`, alerts[metric], metric)
			case metric == "countersign_messages_refused_age_seconds": // the period of the health check
				assert.Contains(t, alerts[metric], "< 3600")
			case metric == "countersign_messages_given_up", metric == "countersign_messages_refused": // they count final refusals too
				assert.Empty(t, alerts[metric], metric)
			case regexp.MustCompile("_(quarantined|held|blocked_keys|deadlocked|unread|parked|failing|stuck|unknown_outcome|reopenable|refused)$").MatchString(metric):
				assert.Contains(t, alerts[metric], "> 0", "%s has no alert", metric)
			}
		}
	})
}

// checkSums refuses a sum of the maxima of named series. Each process has its own 200 names, and counts the rest as
// _OTHER, so such a sum has the same jobs under a name and in _OTHER.
func checkSums(t *testing.T, expr string) {
	t.Helper()
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(variables.Replace(expr))
	require.NoError(t, err, expr)
	isSum := func(n parser.Node) bool {
		aggregate, ok := n.(*parser.AggregateExpr)
		return ok && aggregate.Op == parser.SUM
	}
	parser.Inspect(parsed, func(n parser.Node, above []parser.Node) error {
		if aggregate, ok := n.(*parser.AggregateExpr); ok && aggregate.Op == parser.MAX && slices.ContainsFunc(above, isSum) {
			assert.False(t, aggregate.Without, expr)
			assert.Subset(t, []string{"job", "state"}, aggregate.Grouping, "add up each process before you take the maximum: %s", expr)
		}
		return nil
	})
}

func TestDashboard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var file struct {
			Panels []struct {
				Title, Description string
				Targets            []struct{ Expr, LegendFormat string }
			}
		}
		content, err := os.ReadFile("../dashboard.json")
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(content, &file))
		known, shown := exported(t), map[string]bool{}
		for _, p := range file.Panels {
			require.NotEmpty(t, p.Targets, p.Title)
			assert.NotEmpty(t, p.Description, p.Title)
			for _, target := range p.Targets {
				for _, metric := range check(t, known, target.Expr) {
					shown[metric] = true
				}
				checkSums(t, target.Expr)
				for _, l := range regexp.MustCompile(`{{(\w+)}}`).FindAllStringSubmatch(target.LegendFormat, -1) {
					assert.Regexp(t, `by \([^)]*\b`+l[1]+`\b`, target.Expr, p.Title)
				}
			}
		}
		for metric := range known {
			if strings.HasPrefix(metric, "countersign_") && !strings.HasSuffix(metric, "_sum") {
				assert.True(t, shown[metric], "%s is not shown", metric)
			}
		}
	})
}
