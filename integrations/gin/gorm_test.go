package csgin_test

import (
	"bytes"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/internal/testing/acceptance"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/gin-gonic/gin"
	"github.com/glebarez/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

// oldShop is newShop as a team has it today.
func oldShop(db *gorm.DB) *gin.Engine {
	engine := gin.New()
	engine.Use(gin.Recovery(), gin.BasicAuth(gin.Accounts{"alice": "secret"}))
	engine.POST("/orders", func(c *gin.Context) {
		var order Order
		if err := c.ShouldBindJSON(&order); err != nil {
			c.JSON(http.StatusBadRequest, gin.H{"error": err.Error()})
			return
		}
		order.Customer = c.GetString(gin.AuthUserKey)
		if err := db.WithContext(c).Create(&order).Error; err != nil {
			_ = c.AbortWithError(http.StatusInternalServerError, err)
			return
		}
		c.JSON(http.StatusCreated, order)
	})
	return engine
}

func linesOf(t *testing.T, file, function string) []string {
	source, err := os.ReadFile(file)
	require.NoError(t, err)
	_, rest, found := strings.Cut(string(source), "\nfunc "+function)
	require.True(t, found)
	body, _, _ := strings.Cut(rest, "\n}\n")
	return strings.Split(body, "\n")
}

// The signature changes, and three lines are new. The handler stays as it is.
func TestFourLinesChange(t *testing.T) {
	before := linesOf(t, "gorm_test.go", "oldShop")
	after := linesOf(t, "example_test.go", "newShop")
	kept := slices.DeleteFunc(slices.Clone(after), func(line string) bool { return !slices.Contains(before, line) })
	assert.Equal(t, before[1:], kept)
	assert.Equal(t, 4, len(after)-len(kept))
}

func openGORM(t *testing.T, kind acceptance.Kind) (*gorm.DB, store.Transactor) {
	at := acceptance.NewPlace(t, kind)
	dialect := sqlite.Open(at.DSN + "?_pragma=busy_timeout(1)")
	if kind == acceptance.Postgres {
		dialect = gormpostgres.Open(at.DSN)
	}
	db, err := gorm.Open(dialect, &gorm.Config{Logger: logger.Discard})
	require.NoError(t, err)
	handle, err := db.DB()
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, handle.Close()) })
	require.NoError(t, db.Use(csgorm.JoiningPool{}))
	require.NoError(t, db.AutoMigrate(&Order{}))
	var records interface {
		store.Transactor
		Close() error
	}
	if kind == acceptance.Postgres {
		records, err = postgres.Open(t.Context(), at.DSN, &postgres.Options{Schema: at.Schema, BusyTimeout: time.Minute})
	} else {
		require.NoError(t, sqlitedb.Migrate(t.Context(), handle, nil))
		records, err = sqlitedb.New(t.Context(), handle, &sqlitedb.Options{BusyTimeout: time.Minute})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, records.Close()) })
	return db, records
}

func countOrders(t *testing.T, db *gorm.DB) (n int64) {
	require.NoError(t, db.Model(&Order{}).Count(&n).Error)
	return n
}

func TestExistingHandlerBecomesSafeToRetry(t *testing.T) {
	for _, kind := range []acceptance.Kind{acceptance.SQLite, acceptance.Postgres} {
		t.Run(string(kind), func(t *testing.T) {
			db, records := openGORM(t, kind)
			assert.NotEqual(t, orderBook(oldShop(db), "key"), orderBook(oldShop(db), "key"))
			require.EqualValues(t, 2, countOrders(t, db))
			for range 2 {
				assert.Equal(t, `201 {"id":3,"customer":"alice","item":"book"}`, orderBook(newShop(db, records), "key"))
			}
			assert.EqualValues(t, 3, countOrders(t, db))
		})
	}
}

// Postgres reports a deadlock, so the store wants to run the transaction again.
func TestDeadlockIsStatus503(t *testing.T) {
	db, records := openGORM(t, acceptance.Postgres)
	statement := "DO $$ BEGIN RAISE deadlock_detected; END $$"
	engine := route(csgin.Idempotent(csgorm.On(records, db), routers.Quiet), func(c *gin.Context) {
		db := idempotency.Tx[*csgorm.Tx](c).DB
		db.Create(&Order{})
		db.Exec(statement) // its error is ignored
		c.Status(http.StatusCreated)
	})
	assert.Regexp(t, "^503 .*#unavailable", routers.Summary(routers.Post(engine, "/orders/1")))
	assert.Zero(t, countOrders(t, db))
	statement = "SELECT 1"
	assert.Equal(t, "201", routers.Summary(routers.Post(engine, "/orders/1")))
	assert.EqualValues(t, 1, countOrders(t, db))
}

func TestGlobalHandleWithTheContextJoinsTheRequest(t *testing.T) {
	db, records := openGORM(t, acceptance.Postgres)
	var log bytes.Buffer
	status := http.StatusInternalServerError
	engine := gin.New()
	options := routers.Quiet
	options.Logger = slog.New(slog.NewTextHandler(&log, nil))
	idempotent := csgin.Idempotent(csgorm.On(records, db), options)
	write := func(c *gin.Context) {
		assert.NoError(t, db.WithContext(c).Create(&Order{}).Error)
		assert.NoError(t, db.WithContext(c.Request.Context()).Create(&Order{}).Error)
	}
	engine.POST("/orders", idempotent, write, func(c *gin.Context) {
		c.Request.URL.Path = "/more"
		engine.HandleContext(c)
	})
	engine.POST("/more", write, func(c *gin.Context) { c.Status(status) })
	assert.Equal(t, status, routers.Post(engine, "/orders").Code)
	assert.Zero(t, countOrders(t, db))
	status = http.StatusCreated
	assert.Equal(t, status, routers.Post(engine, "/orders").Code)
	assert.EqualValues(t, 4, countOrders(t, db))
	assert.NotContains(t, log.String(), "has not used its transaction")
}

func TestGlobalHandleWithoutTheContext(t *testing.T) {
	for kind, want := range map[acceptance.Kind]struct {
		response string
		orders   int64
		log      string
	}{
		acceptance.SQLite:   {"500", 0, "status 500"},
		acceptance.Postgres: {"201", 1, `call Tx" handler="POST /orders/:id"`},
	} {
		t.Run(string(kind), func(t *testing.T) {
			db, records := openGORM(t, kind)
			var log bytes.Buffer
			options := routers.Quiet
			options.Logger = slog.New(slog.NewTextHandler(&log, nil))
			engine := route(csgin.Idempotent(csgorm.On(records, db), options), func(c *gin.Context) {
				c.Status(http.StatusCreated)
				if db.Create(&Order{}).Error != nil {
					c.Status(http.StatusInternalServerError)
				}
			})
			for range 2 {
				assert.Equal(t, want.response, routers.Summary(routers.Post(engine, "/orders/1")))
			}
			assert.Equal(t, want.orders, countOrders(t, db))
			assert.Contains(t, log.String(), want.log)
		})
	}
}
