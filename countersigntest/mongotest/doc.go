// Package mongotest gives each test a MongoDB database of its own.
//
// Start with [New], which needs a replica set. Package
// [github.com/countersign/countersign/countersigntest] has everything else.
//
//	test := mongotest.New(t, "") // the address is in COUNTERSIGN_TEST_MONGO_URI
//	db := test.Open()            // a *mongo.Store
//
// The guide is docs/guides/testing.md.
package mongotest
