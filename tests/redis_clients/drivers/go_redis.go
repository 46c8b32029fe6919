// The go-redis driver. The request loop is in lines.go.
package main

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

var (
	ctx    = context.Background()
	client redis.UniversalClient
)

func connect(to target, config *tls.Config) error {
	options := redis.UniversalOptions{
		Addrs: to.addresses(), DB: to.DB, Protocol: to.Protocol, TLSConfig: config, ReadTimeout: 30 * time.Second,
		Username: to.User, Password: to.Password, SentinelUsername: to.User, SentinelPassword: to.Password,
	}
	switch to.Mode {
	case "cluster":
		client = redis.NewClusterClient(options.Cluster())
	case "sentinel":
		options.MasterName = "raftkv"
		client = redis.NewFailoverClient(options.Failover())
	default:
		client = redis.NewClient(options.Simple())
	}
	return nil
}

func count(batch redis.Pipeliner, key string, times float64) (any, error) {
	for n := 0; n < int(times); n++ {
		batch.Incr(ctx, key)
		batch.Get(ctx, key)
	}
	commands, err := batch.Exec(ctx)
	replies := []any{}
	for n := 0; n < len(commands); n += 2 {
		replies = append(replies, commands[n].(*redis.IntCmd).Val(), commands[n+1].(*redis.StringCmd).Val())
	}
	return replies, err
}

func scan(pattern string) (any, error) {
	keys, found := []string{}, client.Scan(ctx, 0, pattern, 2).Iterator()
	for found.Next(ctx) {
		keys = append(keys, found.Val())
	}
	return keys, found.Err()
}

func texts(list any) (texts []string) {
	for _, text := range list.([]any) {
		texts = append(texts, text.(string))
	}
	return texts
}

func run(operation string, arguments []any) (any, error) {
	switch operation {
	case "close":
		// The pool closes connections on +switch-master, so they may already be closed here.
		if err := client.Close(); !errors.Is(err, net.ErrClosed) {
			return nil, err
		}
		return nil, nil
	case "role":
		role, err := client.Do(ctx, "ROLE").Slice()
		if err != nil {
			return nil, err
		}
		return role[0], nil
	case "mget":
		return client.MGet(ctx, texts(arguments[0])...).Result()
	case "delete":
		return client.Del(ctx, texts(arguments[0])...).Result()
	}
	key := arguments[0].(string)
	switch operation {
	case "create":
		return client.SetNX(ctx, key, arguments[1], time.Duration(arguments[2].(float64))*time.Second).Result()
	case "get":
		value, err := client.Get(ctx, key).Result()
		if err == redis.Nil {
			return nil, nil
		}
		return value, err
	case "ttl":
		left, err := client.TTL(ctx, key).Result()
		return left.Seconds(), err
	case "incr":
		return client.Incr(ctx, key).Result()
	case "pipeline":
		return count(client.Pipeline(), key, arguments[1].(float64))
	case "transaction":
		return count(client.TxPipeline(), key, arguments[1].(float64))
	case "scan":
		return scan(key)
	}
	return nil, errors.New("the driver has no operation " + operation)
}
