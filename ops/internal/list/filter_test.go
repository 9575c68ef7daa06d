package list

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
)

func TestOnlySomeFieldsMayPassOverJobs(t *testing.T) {
	date := time.Date(2026, time.March, 1, 0, 0, 0, 0, time.UTC)
	for f, want := range map[model.Filter]bool{
		{}: false, {Tenant: "x"}: false, {Trigger: "x"}: false, {State: "quarantined"}: false, {State: "held"}: false,
		{Name: "x"}: true, {Error: "x"}: true, {Since: date}: true, {Until: date}: true,
		{State: "failed"}: true, {State: "running"}: true, {State: "retrying"}: true,
	} {
		f.Kind = "job"
		assert.Equal(t, want, mayPassOver(f), "%+v", f)
	}
}
