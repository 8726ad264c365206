# Consumers catch up on 4 GiB while the producers continue.
name: backlog
topics: 1
partitionsPerTopic: 24
producersPerTopic: 3
producerRate: 10000
keyDistributor: NO_KEY
messageSize: 4096
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 2000
subscriptionsPerTopic: 1
consumerPerSubscription: 3
consumerBacklogSizeGB: 4
warmupDurationMinutes: 1
testDurationMinutes: 2
