package csgin_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	"github.com/countersign/countersign/store/memory"
	"github.com/gin-gonic/gin"
	"github.com/stretchr/testify/assert"
)

// docs/guides/http.md quotes this test.
func TestRecipeOfTheGuide(t *testing.T) {
	db := memory.New()
	engine := gin.New()
	engine.Use(gin.BasicAuth(gin.Accounts{"alice": "secret"}))
	customer := csgin.Caller(func(c *gin.Context) string { return c.GetString(gin.AuthUserKey) })
	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
	engine.Use(csgin.Idempotent(db, options))
	orders := 0
	engine.POST("/orders", func(c *gin.Context) {
		assert.NotNil(t, idempotency.Tx[*memory.Tx](c.Request.Context()))
		orders++
		c.JSON(http.StatusCreated, orders)
	})

	assert.Equal(t, "201 1", orderBook(engine, "key-1"))
	assert.Equal(t, "201 1", orderBook(engine, "key-1"))
	assert.Equal(t, "201 2", orderBook(engine, "key-2"))
}
