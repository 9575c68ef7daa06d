package servers

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/countersign/countersign/internal/testing/serverenv"
)

// A kind is a kind of server that tests need.
type kind struct {
	name     string
	variable string // the environment variable with its address
	control  string // the environment variable with the URL of its control
	sources  []source

	isOptional bool // the command also runs without it, unless COUNTERSIGN_TEST_REQUIRE lists it
}

// A source is one way to get a server.
type source struct {
	name string // what it needs, for the error message
	// installs is true if the source downloads software, which a plain go test must not
	// do.
	installs bool
	// start returns a server that is ready. If something that it needs is missing, it
	// returns an error that matches errAbsent.
	start func(ctx context.Context) (*server, error)
}

var errAbsent = errors.New("not found")

const (
	postgresVariable = "COUNTERSIGN_TEST_POSTGRES_DSN"
	requireVariable  = serverenv.RequireVariable
)

var postgresKind = kind{
	name: "postgres", variable: postgresVariable, control: "COUNTERSIGN_TEST_POSTGRES_CONTROL",
	sources: []source{
		{name: "initdb and postgres in PATH or under " + debianFolder, start: startCluster},
		postgresContainerSource(postgresImage),
		{name: "Debian and root, to install the package postgresql", start: installCluster, installs: true},
		{name: "micromamba, mamba or conda, to install " + condaPostgres + " from conda-forge", start: startCondaPostgres, installs: true},
	},
}

var kinds = []kind{
	postgresKind,
	{
		name: "mongo", variable: "COUNTERSIGN_TEST_MONGO_URI", control: "COUNTERSIGN_TEST_MONGO_CONTROL",
		sources: []source{
			{name: "mongod in PATH", start: startMongod},
			{name: "a Docker engine that can run " + mongoImage, start: startMongoContainer, installs: true},
			{name: "micromamba, mamba or conda, to install " + condaMongo + " from conda-forge", start: startCondaMongod, installs: true},
			{name: "Python 3.11 or newer with venv, to install " + secantus + " from PyPI", start: startSecantus, installs: true},
		},
	},
}

var brokerKinds = []kind{
	{
		name: "kafka", variable: "COUNTERSIGN_TEST_KAFKA_ADDRESS", control: "COUNTERSIGN_TEST_KAFKA_CONTROL",
		sources: append([]source{{name: "kafka-storage and kafka-server-start in PATH", start: startKafka}}, kafka4.sources()...),
	},
	{name: "kafka3", variable: "COUNTERSIGN_TEST_KAFKA3_ADDRESS", control: "COUNTERSIGN_TEST_KAFKA3_CONTROL", sources: kafka3.sources()},
	{
		name: "rabbitmq", variable: "COUNTERSIGN_TEST_RABBITMQ_URL", control: "COUNTERSIGN_TEST_RABBITMQ_CONTROL",
		sources: []source{
			{name: "rabbitmq-server of RabbitMQ 4 in PATH", start: startRabbitMQ},
			{name: "a Docker engine that can run " + rabbitImage, start: startRabbitMQContainer, installs: true},
			{name: "micromamba, mamba or conda, to install " + condaRabbit + " from conda-forge", start: startCondaRabbitMQ, installs: true},
		},
	},
	{
		name: "sqs", variable: "COUNTERSIGN_TEST_SQS_URL", control: "COUNTERSIGN_TEST_SQS_CONTROL",
		sources: []source{
			{name: "a Docker engine that can run " + elasticMQImage, start: startElasticMQContainer, installs: true},
			{name: needsMaven + elasticMQPackage.String(), start: startMavenElasticMQ, installs: true},
		},
	},
}

// startFirstAvailable starts a server from the first source that works. If a source is
// available but fails, it prints the error and tries the next one.
func startFirstAvailable(ctx context.Context, out io.Writer, k kind) (*server, error) {
	message := fmt.Sprintf("no server for %s; one of these would do:\n  the variable %s", k.name, k.variable)
	for _, s := range k.sources {
		srv, err := s.start(ctx)
		if err == nil {
			srv.start = s.start
			return srv, nil
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if !errors.Is(err, errAbsent) {
			fmt.Fprintf(out, "testservers: %s: %s: %v\n", k.name, s.name, err)
		}
		message += "\n  " + s.name
	}
	return nil, errors.New(message)
}
