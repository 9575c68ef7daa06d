// Command testservers runs a command, usually go test, with Postgres, PgBouncer and
// MongoDB. It finds or starts the servers. When the command ends, for whatever reason, it
// stops and removes what it started.
//
//	go run ./internal/testservers -- go test ./...
//
// Without a command, it prints the environment variables and runs the servers until you
// interrupt it. internal/testing/README.md explains where the servers come from.
//
// With -clusters, it starts no server by itself. Tests start the nodes of their clusters
// through package internal/testing/harness/clusters, and those of brokers through internal/testing/serverenv.
//
// With -brokers, it starts Kafka 4 and 3, RabbitMQ, ElasticMQ and Postgres. -kafka3=false leaves out Kafka 3.
//
// With -allow-missing, the command runs although Postgres or MongoDB can't be had. The last lines then say how to get it.
//
// With -mysql, it starts only MySQL.
//
// With -postgres 14, each Postgres has that major version, and no shared MongoDB is started.
package main

import (
	"os"

	"github.com/countersign/countersign/internal/testing/servers"
)

func main() { os.Exit(servers.Main()) }
