package console_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

func TestReadModelsHaveTheirLagAndProgress(t *testing.T) {
	db := memory.New()
	incident.Rebuild(t, db)
	enqueueFor(t, db, "globex")
	enqueueFor(t, db, "acme")
	models := newClient(t, db, "ann").get("?page=overview&kind=read_models")
	assert.Regexp(t, `sales ~0% the lag is an estimate.* ~3 .*balances globex caught up 0 .*balances-2 globex 40%.* 6 `, models.text())
	assert.NotContains(t, models.text(), "invoice")

	const bar = `<progress value="40" max="100"`
	assert.Contains(t, models.html, bar)
	assert.Contains(t, tenantClient(t, db, "globex").get("").html, bar)
	assert.NotContains(t, tenantClient(t, db, "acme").get("").html, "<progress")
}
