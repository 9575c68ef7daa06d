package bench

import (
	"context"
	"database/sql"
	"testing"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/riverqueue/river/riverdriver/riverdatabasesql"
	gormpostgres "gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

// An Order is GORM's model of the table orders.
type Order struct{ ID string }

func openGORM(b *testing.B, db *sql.DB) *gorm.DB {
	b.Helper()
	orm, err := gorm.Open(gormpostgres.New(gormpostgres.Config{Conn: db}), &gorm.Config{Logger: logger.Discard})
	must(b, err)
	return orm
}

// gormShops writes with the handler's tx.DB.
func gormShops(b *testing.B) (this, peer shop) {
	ours := newShopSchema(b, 0)
	db := csgorm.On(ours.openStore(b, nil), openGORM(b, ours.openOurSQL(b)))
	create := func(_ context.Context, tx *csgorm.Tx, id string) error { return tx.DB.Create(&Order{id}).Error }
	return shop{handle: handleOnce(db, create, recordTyped), network: ours.network}, gormPeer(b)
}

// gormPluginShops writes with the global handle, which the plugin joins to the handler's transaction.
func gormPluginShops(b *testing.B) (this, peer shop) {
	ours := newShopSchema(b, 0)
	orm := openGORM(b, ours.openOurSQL(b))
	must(b, orm.Use(csgorm.JoiningPool{}))
	db := csgorm.On(ours.openStore(b, nil), orm)
	create := func(ctx context.Context, _ *csgorm.Tx, id string) error {
		return orm.WithContext(ctx).Create(&Order{id}).Error
	}
	return shop{handle: handleOnce(db, create, recordTyped), network: ours.network}, gormPeer(b)
}

func gormPeer(b *testing.B) shop {
	theirs := newShopSchema(b, 0)
	db := theirs.openSQL(b)
	orm := openGORM(b, db)
	in := inbox[*gorm.DB]{
		inTx: func(ctx context.Context, body func(*gorm.DB) error) error {
			return orm.WithContext(ctx).Transaction(body)
		},
		insert: func(_ context.Context, tx *gorm.DB, id string) (int64, error) {
			result := tx.Exec("INSERT INTO inbox VALUES (?, ?) ON CONFLICT DO NOTHING", id, id)
			return result.RowsAffected, result.Error
		},
		read: func(_ context.Context, tx *gorm.DB, id string) error {
			return tx.Raw("SELECT answer FROM inbox WHERE id = ?", id).Scan(new(string)).Error
		},
	}
	create := func(_ context.Context, tx *gorm.DB, id string) error { return tx.Create(&Order{id}).Error }
	insertJob := insertWithRiver(b, riverdatabasesql.New(db))
	record := func(ctx context.Context, tx *gorm.DB, id string) error {
		return insertJob(ctx, tx.Statement.ConnPool.(*sql.Tx), id)
	}
	return shop{handle: in.handler(create, record), network: theirs.network}
}
