// Package consumers tests the recipes for headers in docs/guides/brokers.md with other people's consumers: the
// CloudEvents SDK, and Celery. It also tests the recipe for baggage in docs/guides/outbox.md on all backends. It is a
// module of its own, so that no module that users import depends on those consumers.
package consumers
