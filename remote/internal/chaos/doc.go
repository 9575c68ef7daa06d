// Package chaos has only tests. They run two processes of countersign-server behind a balancer, and Go workers in further processes,
// on SQLite, Postgres and MongoDB. Under load, they kill workers and servers, and lose replies at random. Each worker reports what it
// does, so the tests don't depend on the store's own view. Package faults has the single faults, for the workers of all languages.
//
// The scenarios run side by side. CI runs them only on Postgres. COUNTERSIGN_TEST_THOROUGH=1 adds the other databases,
// and gives the load four times as many jobs and faults. The flag -seed repeats the choice of faults, but not the order
// of processes.
package chaos
