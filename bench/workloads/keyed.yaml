# Keyed records from many producers, so each request has small batches for many partitions.
name: keyed
topics: 1
partitionsPerTopic: 100
producersPerTopic: 10
producerRate: 10000
keyDistributor: RANDOM_NANO
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 2000
subscriptionsPerTopic: 1
consumerPerSubscription: 2
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 2
