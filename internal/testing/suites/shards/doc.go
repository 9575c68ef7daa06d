// Package shards tests the sharded layout of MongoDB on a real cluster: where records and work
// go, by the servers' own counters, the conversion with the real command, a dead router and a restore.
//
// The tests use two shards. With COUNTERSIGN_TEST_THOROUGH=1 they use one, two and four, and more
// records. With -v they print the counts of bench/README.md. With the build tag
// releases, a process of the newest release also meets a conversion.
package shards
