package csgin_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestGinsContextCarriesTheDataSubject(t *testing.T) {
	db := memory.New()
	engine := gin.New()
	engine.POST("/orders", csgin.Idempotent(db, routers.Quiet), func(c *gin.Context) {
		countersign.SetDataSubject(c, "customer-7")
		assert.NoError(t, relay.Send(c, idempotency.Tx[*memory.Tx](c), relay.Message{Kind: "placed"}))
		c.Status(http.StatusCreated)
	})
	require.Equal(t, http.StatusCreated, routers.Post(engine, "/orders").Code)

	outcome, err := ops.EraseDataSubject(t.Context(), db, ops.Decision{DryRun: true}, "customer-7", nil)
	require.NoError(t, err)
	assert.Equal(t, ops.DataSubjectRecords{Answers: 1, OutboxMessages: 1, UnsentMessages: 1}, outcome.Erased)
}
