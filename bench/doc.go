// Package bench compares countersign with other libraries. It is a module of its
// own, so that they are no dependencies of countersign's. The command in the folder soak runs a service for an hour.
//
// README.md and docs/reference/performance.md have the figures, with the conditions that change how they read. The rest
// of the method follows.
//
// # A message's whole life
//
// Each side has 16 callers and a pool of 24 connections. The benchmark runs River's cleaner, and deletes old answers,
// as often as countersign prunes. At the steady rate that is every 2.5 seconds, which reads fewer rows than the default
// for a long period does. A second client with the defaults inserts tuned River's jobs, which sends fewer
// notifications.
//
// At full speed, River's best figure is the highest of five runs: its defaults, 5 ms between fetches, and tuned River
// with 2, 10 and 20 ms. countersign's figure is the median of three runs.
//
// With ten times the records, the larger store makes a pass of pruning a tenth as often, as it would with a longer
// Keep. The measurement covers the 25 seconds after a VACUUM FULL and a checkpoint.
//
// # Latency
//
// A message is timed from its planned start to its commit, so Go's timers can add up to a millisecond. The percentiles
// cover ten runs of half a second for each side.
//
// # Named limits
//
// In each run, the workers handle a backlog of 2,000 jobs, or of 500 on MongoDB.
//
// # Python and TypeScript
//
// Each figure is the median of three runs in new databases, after a warm-up. The time ends when the last completion is
// committed, and every commit waits for the disk. The peers have their default pools of connections, because larger
// ones are no faster on two cores.
//
// # Builds
//
// BenchmarkBuild builds the program without either library into an empty GOCACHE. Then it times go build with the
// library, and once more after an edit of main.go. BenchmarkBuildOfTypes compiles each package with its imports in the
// cache, links nothing, and reports the median of five builds.
package bench
