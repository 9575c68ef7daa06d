package csgin_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"github.com/countersign/countersign/idempotency"
	csgin "github.com/countersign/countersign/integrations/gin"
	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/gin-gonic/gin"
	"github.com/glebarez/sqlite"
	"gorm.io/gorm"
)

type Order struct {
	ID       uint   `json:"id"`
	Customer string `json:"customer"`
	Item     string `json:"item" binding:"required"`
}

func newShop(db *gorm.DB, records store.Transactor) *gin.Engine {
	engine := gin.New()
	engine.Use(gin.Recovery(), gin.BasicAuth(gin.Accounts{"alice": "secret"}))
	customer := csgin.Caller(func(c *gin.Context) string { return c.GetString(gin.AuthUserKey) })
	options := idempotency.Options{Caller: customer, On4xx: idempotency.RollBackRows}
	engine.Use(csgin.Idempotent(csgorm.On(records, db), options))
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

func orderBook(shop http.Handler, key string) string {
	r := httptest.NewRequest(http.MethodPost, "/orders", strings.NewReader(`{"item": "book"}`))
	r.SetBasicAuth("alice", "secret")
	r.Header.Set("Idempotency-Key", key)
	w := httptest.NewRecorder()
	shop.ServeHTTP(w, r)
	return fmt.Sprint(w.Code, " ", w.Body)
}

// A handler of gin with GORM places each order once.
func ExampleIdempotent() {
	must := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	folder, err := os.MkdirTemp("", "csgin-")
	must(err)
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := gorm.Open(sqlite.Open(filepath.Join(folder, "shop.db")))
	must(err)
	must(db.Use(csgorm.JoiningPool{}))
	must(db.AutoMigrate(&Order{}))
	handle, err := db.DB()
	must(err)
	defer handle.Close()
	must(sqlitedb.Migrate(context.Background(), handle, nil))
	records, err := sqlitedb.New(context.Background(), handle, nil)
	must(err)
	defer records.Close()

	shop := newShop(db, records)
	fmt.Println(orderBook(shop, "key-1"))
	fmt.Println(orderBook(shop, "key-1"))
	fmt.Println(orderBook(shop, "key-2"))
	// Output:
	// 201 {"id":1,"customer":"alice","item":"book"}
	// 201 {"id":1,"customer":"alice","item":"book"}
	// 201 {"id":2,"customer":"alice","item":"book"}
}
