package checks

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/internal/testing/harness/generated"
	"github.com/stretchr/testify/require"
)

func TestMetricReferenceIsGenerated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		families, err := scraped(t).Gather()
		require.NoError(t, err)
		var rows [][]string
		for _, family := range families {
			if !strings.HasPrefix(family.GetName(), "countersign_") {
				continue
			}
			var labels []string
			for _, label := range family.GetMetric()[0].GetLabel() {
				if !strings.HasPrefix(label.GetName(), "otel_") { // the exporter adds those
					labels = append(labels, "`"+label.GetName()+"`")
				}
			}
			rows = append(rows, []string{"`" + family.GetName() + "`", strings.Join(labels, ", "), family.GetHelp()})
		}
		generated.Check(t, "../../docs/reference/telemetry.md", "metrics", generated.Table([]string{"metric", "labels", "meaning"}, rows))
	})
}
