# A Pinion cluster on ECS Fargate. See docs/start/aws.md; docs/reference/support.md says what has been tested.
AWSTemplateFormatVersion: "2010-09-09"
Description: Pinion cache cluster on ECS Fargate, in three zones of an existing VPC

Metadata:
  AWS::CloudFormation::Interface:
    ParameterGroups:
      - Label: { default: Network }
        Parameters: [VpcId, SubnetA, SubnetB, SubnetC, ClientSecurityGroupId, MetricsSecurityGroupId, HttpsEgressCidr]
      - Label: { default: Nodes }
        Parameters:
          [Repository, ImageTag, InitImage, Architecture, NodeSize, Replicas, PasswordSecretArn, ConfigParameterArn,
           KmsKeyArn]
      - Label: { default: Scaling }
        Parameters: [DesiredNodes, MinNodes, MaxNodes, ScaleOutCpuPercent, ScaleInCpuPercent]
      - Label: { default: PostgreSQL origin (optional) }
        Parameters:
          [OriginHost, OriginPort, OriginDatabase, OriginSecretArn, OriginCaParameterArn, OriginSecurityGroupId]
      - Label: { default: Monitoring }
        Parameters: [AlarmTopicArn, LogRetentionDays]

Parameters:
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: A VPC with DNS resolution and DNS host names enabled.
  SubnetA:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet.
  SubnetB:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in a second zone.
  SubnetC:
    Type: AWS::EC2::Subnet::Id
    Description: A private subnet in a third zone.
  ClientSecurityGroupId:
    Type: AWS::EC2::SecurityGroup::Id
    Description: Members of this group can reach port 6379 of the load balancer and of the nodes.
  MetricsSecurityGroupId:
    Type: String
    Default: ""
    AllowedPattern: (sg-[0-9a-f]+)?
    Description: Optional. Members of this group can scrape /metrics on port 9121 of the nodes.
  HttpsEgressCidr:
    Type: String
    Default: 0.0.0.0/0
    AllowedPattern: (\d{1,3}\.){3}\d{1,3}/\d{1,2}
    Description: Where tasks may connect on port 443, for images, secrets and logs. It must include S3.

  Repository:
    Type: String
    Default: pinion
    AllowedPattern: "[a-z0-9][a-z0-9._/-]+"
    Description: The ECR repository of the image, in this account and region.
  ImageTag:
    Type: String
    AllowedPattern: \w[\w.-]*
    Description: The tag of the image.
  InitImage:
    Type: String
    Default: public.ecr.aws/amazonlinux/amazonlinux:2023
    MinLength: 1
    Description: An image with bash, coreutils and curl, either public or in Repository. It sees the secrets.
  Architecture:
    Type: String
    Default: X86_64
    AllowedValues: [X86_64, ARM64]
    Description: The architecture of the image.
  NodeSize:
    Type: String
    Default: 2vcpu8gb
    AllowedValues: [1vcpu2gb, 1vcpu8gb, 2vcpu8gb, 2vcpu16gb, 4vcpu16gb, 8vcpu32gb]
    Description: The size of each task. maxmemory is three quarters of its memory.
  Replicas:
    Type: Number
    Default: 1
    AllowedValues: [1, 2]
    Description: Replicas per primary. A task's storage ends with the task, so there is at least one.
  PasswordSecretArn:
    Type: String
    AllowedPattern: arn:[\w-]+:secretsmanager:[\w-]+:\d{12}:secret:[\w/+=.@-]+
    Description: The full ARN of a secret whose whole value is the clients' password. Do not rotate it automatically.
  ConfigParameterArn:
    Type: String
    Default: ""
    AllowedPattern: (arn:[\w-]+:ssm:[\w-]+:\d{12}:parameter/[\w./-]+)?
    Description: Optional. An SSM parameter that holds pinion.toml, with origins and further settings.
  KmsKeyArn:
    Type: String
    Default: ""
    AllowedPattern: (arn:[\w-]+:kms:[\w-]+:\d{12}:key/[\w-]+)?
    Description: Optional. The customer managed key that encrypts the secrets and parameters.

  # Without a count, a new service gets one task, which never becomes ready. With one, an update can undo autoscaling.
  # Route 53 returns at most eight addresses, and the nodes that form a cluster must all see the same ones.
  DesiredNodes:
    Type: String
    AllowedValues: ["5", "6", "7", "8", keep]
    Description: A number when the stack is created, and "keep" in every update.
  MinNodes:
    Type: Number
    Default: 6
    MinValue: 5
    MaxValue: 12
    Description: The fewest nodes. A multiple of Replicas + 1 leaves no spare replica.
  MaxNodes:
    Type: Number
    Default: 12
    MinValue: 5
    MaxValue: 12
    Description: The most nodes, not counting those that a deployment adds.
  ScaleOutCpuPercent:
    Type: Number
    Default: 40
    MinValue: 30
    MaxValue: 80
    Description: The target for the mean CPU use. The mean includes replicas, so primaries are busier than this.
  ScaleInCpuPercent:
    Type: Number
    Default: 15
    MinValue: 0
    MaxValue: 20
    Description: One node is removed when the mean CPU use has been below this for 15 minutes. 0 never removes one.

  OriginHost:
    Type: String
    Default: ""
    AllowedPattern: "[A-Za-z0-9.-]*"
    Description: The endpoint of an RDS for PostgreSQL instance, as in its certificate. Empty means no origin.
  OriginPort:
    Type: Number
    Default: 5432
    MinValue: 1
    MaxValue: 65535
    Description: The port of the database.
  OriginDatabase:
    Type: String
    Default: postgres
    MinLength: 1
    Description: The name of the database.
  OriginSecretArn:
    Type: String
    Default: ""
    AllowedPattern: (arn:[\w-]+:secretsmanager:[\w-]+:\d{12}:secret:[\w/+=.@!-]+)?
    Description: The full ARN of a JSON secret with the keys "username" and "password".
  OriginCaParameterArn:
    Type: String
    Default: ""
    AllowedPattern: (arn:[\w-]+:ssm:[\w-]+:\d{12}:parameter/[\w./-]+)?
    Description: An SSM parameter that holds this region's RDS certificate bundle, in PEM format.
  OriginSecurityGroupId:
    Type: String
    Default: ""
    AllowedPattern: (sg-[0-9a-f]+)?
    Description: The security group of the database. The stack adds a rule that admits the nodes.

  AlarmTopicArn:
    Type: String
    Default: ""
    AllowedPattern: (arn:[\w-]+:sns:[\w-]+:\d{12}:[\w-]+)?
    Description: Optional. The SNS topic that alarms notify.
  LogRetentionDays:
    Type: Number
    Default: 30
    AllowedValues: [7, 14, 30, 90, 365]
    Description: How long logs are kept.

Rules:
  OriginIsComplete:
    RuleCondition: !Not [!Equals [!Ref OriginHost, ""]]
    Assertions:
      - Assert: !And
          - !Not [!Equals [!Ref OriginSecretArn, ""]]
          - !Not [!Equals [!Ref OriginCaParameterArn, ""]]
          - !Not [!Equals [!Ref OriginSecurityGroupId, ""]]
          - !Not [!Equals [!Ref ConfigParameterArn, ""]]
        AssertDescription: >-
          OriginHost needs OriginSecretArn, OriginCaParameterArn, OriginSecurityGroupId and ConfigParameterArn.

Mappings:
  # A container on Fargate does not see the task's limits, so threads and maxmemory are explicit.
  # The disk has room for a replica's full-sync file.
  Sizes:
    1vcpu2gb: { Cpu: "1024", MemoryMiB: 2048, Threads: "1", Maxmemory: 1536mb, DiskGiB: 21 }
    1vcpu8gb: { Cpu: "1024", MemoryMiB: 8192, Threads: "1", Maxmemory: 6gb, DiskGiB: 21 }
    2vcpu8gb: { Cpu: "2048", MemoryMiB: 8192, Threads: "2", Maxmemory: 6gb, DiskGiB: 21 }
    2vcpu16gb: { Cpu: "2048", MemoryMiB: 16384, Threads: "2", Maxmemory: 12gb, DiskGiB: 30 }
    4vcpu16gb: { Cpu: "4096", MemoryMiB: 16384, Threads: "4", Maxmemory: 12gb, DiskGiB: 30 }
    8vcpu32gb: { Cpu: "8192", MemoryMiB: 32768, Threads: "8", Maxmemory: 24gb, DiskGiB: 60 }

Conditions:
  HasAlarmTopic: !Not [!Equals [!Ref AlarmTopicArn, ""]]
  HasConfig: !Not [!Equals [!Ref ConfigParameterArn, ""]]
  HasKmsKey: !Not [!Equals [!Ref KmsKeyArn, ""]]
  HasMetricsGroup: !Not [!Equals [!Ref MetricsSecurityGroupId, ""]]
  HasOrigin: !And
    - !Not [!Equals [!Ref OriginHost, ""]]
    - !Not [!Equals [!Ref OriginSecretArn, ""]]
    - !Not [!Equals [!Ref OriginCaParameterArn, ""]]
    - !Not [!Equals [!Ref OriginSecurityGroupId, ""]]
  KeepsNodeCount: !Equals [!Ref DesiredNodes, keep]

Resources:
  # Security groups

  NodeGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Pinion nodes
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - Description: Cluster clients
          IpProtocol: tcp
          FromPort: 6379
          ToPort: 6379
          SourceSecurityGroupId: !Ref ClientSecurityGroupId
        - !If
          - HasMetricsGroup
          - Description: Metrics
            IpProtocol: tcp
            FromPort: 9121
            ToPort: 9121
            SourceSecurityGroupId: !Ref MetricsSecurityGroupId
          - !Ref AWS::NoValue
      SecurityGroupEgress:
        - Description: Images, secrets and logs
          IpProtocol: tcp
          FromPort: 443
          ToPort: 443
          CidrIp: !Ref HttpsEgressCidr
        - !If
          - HasOrigin
          - Description: PostgreSQL
            IpProtocol: tcp
            FromPort: !Ref OriginPort
            ToPort: !Ref OriginPort
            DestinationSecurityGroupId: !Ref OriginSecurityGroupId
          - !Ref AWS::NoValue

  BalancerGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Pinion load balancer
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - Description: Clients
          IpProtocol: tcp
          FromPort: 6379
          ToPort: 6379
          SourceSecurityGroupId: !Ref ClientSecurityGroupId
      SecurityGroupEgress:
        - Description: Requests
          IpProtocol: tcp
          FromPort: 6379
          ToPort: 6379
          DestinationSecurityGroupId: !Ref NodeGroup
        - Description: Health checks
          IpProtocol: tcp
          FromPort: 9121
          ToPort: 9121
          DestinationSecurityGroupId: !Ref NodeGroup

  RequestsFromBalancer:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Requests from the load balancer
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
      SourceSecurityGroupId: !Ref BalancerGroup

  HealthChecksFromBalancer:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Health checks from the load balancer
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 9121
      ToPort: 9121
      SourceSecurityGroupId: !Ref BalancerGroup

  DataFromNodes:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Replication, forwarding and slot migration
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
      SourceSecurityGroupId: !Ref NodeGroup

  DataToNodes:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: Replication, forwarding and slot migration
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 6379
      ToPort: 6379
      DestinationSecurityGroupId: !Ref NodeGroup

  BusFromNodes:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      Description: Cluster bus
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 16379
      ToPort: 16379
      SourceSecurityGroupId: !Ref NodeGroup

  BusToNodes:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      Description: Cluster bus
      GroupId: !Ref NodeGroup
      IpProtocol: tcp
      FromPort: 16379
      ToPort: 16379
      DestinationSecurityGroupId: !Ref NodeGroup

  OriginFromNodes:
    Type: AWS::EC2::SecurityGroupIngress
    Condition: HasOrigin
    Properties:
      Description: Pinion nodes
      GroupId: !Ref OriginSecurityGroupId
      IpProtocol: tcp
      FromPort: !Ref OriginPort
      ToPort: !Ref OriginPort
      SourceSecurityGroupId: !Ref NodeGroup

  # Discovery and load balancing

  Namespace:
    Type: AWS::ServiceDiscovery::PrivateDnsNamespace
    Properties:
      Name: !Sub ${AWS::StackName}.internal
      Vpc: !Ref VpcId
      # The first nodes look the name up before it exists, and resolvers cache that answer for this long.
      Properties: { DnsProperties: { SOA: { TTL: 5 } } }

  Seeds:
    Type: AWS::ServiceDiscovery::Service
    Properties:
      Name: nodes
      NamespaceId: !GetAtt Namespace.Id
      DnsConfig:
        RoutingPolicy: MULTIVALUE
        DnsRecords: [{ Type: A, TTL: 5 }]
      # ECS reports the container's health check here.
      HealthCheckCustomConfig: { FailureThreshold: 1 }

  Balancer:
    Type: AWS::ElasticLoadBalancingV2::LoadBalancer
    Properties:
      Type: network
      Scheme: internal
      Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
      SecurityGroups: [!Ref BalancerGroup]
      LoadBalancerAttributes:
        - { Key: load_balancing.cross_zone.enabled, Value: "true" }

  Targets:
    Type: AWS::ElasticLoadBalancingV2::TargetGroup
    Properties:
      VpcId: !Ref VpcId
      TargetType: ip
      Protocol: TCP
      Port: 6379
      HealthCheckProtocol: HTTP
      HealthCheckPort: "9121"
      HealthCheckPath: /readyz
      Matcher: { HttpCode: "200" }
      HealthCheckIntervalSeconds: 10
      HealthCheckTimeoutSeconds: 5
      HealthyThresholdCount: 2
      # ECS replaces an unhealthy target, and its data with it, so an election or a short partition must not count.
      UnhealthyThresholdCount: 9
      TargetGroupAttributes:
        # SIGTERM follows this delay. Redis clients keep their connections, so a longer one would drain nothing.
        - { Key: deregistration_delay.timeout_seconds, Value: "30" }
        - { Key: deregistration_delay.connection_termination.enabled, Value: "true" }

  Listener:
    Type: AWS::ElasticLoadBalancingV2::Listener
    Properties:
      LoadBalancerArn: !Ref Balancer
      Protocol: TCP
      Port: 6379
      DefaultActions: [{ Type: forward, TargetGroupArn: !Ref Targets }]

  # Nodes

  Cluster:
    Type: AWS::ECS::Cluster
    Properties:
      ClusterName: !Ref AWS::StackName
      ClusterSettings: [{ Name: containerInsights, Value: enabled }]

  Logs:
    Type: AWS::Logs::LogGroup
    # The logs explain a failed creation, so they outlive its rollback.
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      RetentionInDays: !Ref LogRetentionDays

  # Fargate uses this role to start a task. The containers have no role, because they call no AWS API.
  ExecutionRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: ecs-tasks.amazonaws.com }
            Action: sts:AssumeRole
            Condition:
              StringEquals: { aws:SourceAccount: !Ref AWS::AccountId }
      Policies:
        - PolicyName: start-tasks
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              # This action cannot be limited to a resource.
              - Effect: Allow
                Action: ecr:GetAuthorizationToken
                Resource: "*"
              - Effect: Allow
                Action: [ecr:BatchCheckLayerAvailability, ecr:BatchGetImage, ecr:GetDownloadUrlForLayer]
                Resource: !Sub arn:${AWS::Partition}:ecr:${AWS::Region}:${AWS::AccountId}:repository/${Repository}
              - Effect: Allow
                Action: [logs:CreateLogStream, logs:PutLogEvents]
                Resource: !GetAtt Logs.Arn
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: [!Ref PasswordSecretArn, !If [HasOrigin, !Ref OriginSecretArn, !Ref AWS::NoValue]]
              - !If
                - HasConfig
                - Effect: Allow
                  Action: ssm:GetParameters
                  Resource: [!Ref ConfigParameterArn, !If [HasOrigin, !Ref OriginCaParameterArn, !Ref AWS::NoValue]]
                - !Ref AWS::NoValue
              - !If
                - HasKmsKey
                - Effect: Allow
                  Action: kms:Decrypt
                  Resource: !Ref KmsKeyArn
                - !Ref AWS::NoValue

  Task:
    Type: AWS::ECS::TaskDefinition
    Properties:
      Family: !Ref AWS::StackName
      RequiresCompatibilities: [FARGATE]
      NetworkMode: awsvpc
      RuntimePlatform: { OperatingSystemFamily: LINUX, CpuArchitecture: !Ref Architecture }
      Cpu: !FindInMap [Sizes, !Ref NodeSize, Cpu]
      Memory: !FindInMap [Sizes, !Ref NodeSize, MemoryMiB]
      EphemeralStorage: { SizeInGiB: !FindInMap [Sizes, !Ref NodeSize, DiskGiB] }
      ExecutionRoleArn: !GetAtt ExecutionRole.Arn
      # Both are on the task's ephemeral storage.
      Volumes: [{ Name: config }, { Name: data }]
      ContainerDefinitions:
        # Writes the zone, the secrets and the configuration to files, and exits.
        - Name: init
          Image: !Ref InitImage
          Essential: false
          # Fargate's volumes belong to root. Their owner needs no capability to share them with its own group.
          User: "0:65532"
          ReadonlyRootFilesystem: true
          LinuxParameters: { Capabilities: { Drop: [ALL] } }
          MountPoints:
            - { SourceVolume: config, ContainerPath: /etc/pinion }
            - { SourceVolume: data, ContainerPath: /var/lib/pinion }
          Environment:
            - { Name: ORIGIN_HOST, Value: !Ref OriginHost }
            - { Name: ORIGIN_PORT, Value: !Ref OriginPort }
            - { Name: ORIGIN_DATABASE, Value: !Ref OriginDatabase }
          Secrets:
            - { Name: PASSWORD, ValueFrom: !Ref PasswordSecretArn }
            - !If [HasConfig, { Name: CONFIG, ValueFrom: !Ref ConfigParameterArn }, !Ref AWS::NoValue]
            - !If [HasOrigin, { Name: ORIGIN_CA, ValueFrom: !Ref OriginCaParameterArn }, !Ref AWS::NoValue]
            - !If [HasOrigin, { Name: ORIGIN_USER, ValueFrom: !Sub "${OriginSecretArn}:username::" }, !Ref AWS::NoValue]
            - !If
              - HasOrigin
              - { Name: ORIGIN_PASSWORD, ValueFrom: !Sub "${OriginSecretArn}:password::" }
              - !Ref AWS::NoValue
          EntryPoint: [bash, -c]
          Command:
            - |
              set -euo pipefail
              umask 027
              cd /etc/pinion

              fail() {
                echo "{\"level\":\"ERROR\",\"message\":\"init: $1\"}" >&2
                exit 1
              }

              # Prints one parameter of a libpq connection string.
              parameter() {
                local value=${2//\\/\\\\} quote=\'
                printf "%s='%s' " "$1" "${value//$quote/\\$quote}"
              }

              task=$(curl --fail --silent --show-error --noproxy '*' --max-time 5 --retry 5 --retry-connrefused \
                "$ECS_CONTAINER_METADATA_URI_V4/task") || fail "the task metadata endpoint does not answer"
              pattern='"AvailabilityZone": *"([a-z0-9-]+)"'
              [[ $task =~ $pattern ]] || fail "the task metadata has no availability zone"
              echo "${BASH_REMATCH[1]}" >zone

              password=${PASSWORD%$'\n'}
              [[ -n $password && $password != *$'\n'* ]] || fail "the password secret must be one line"
              printf '%s\n' "$password" >password
              printf '%s\n' "${CONFIG:-}" >pinion.toml

              if [[ -n ${ORIGIN_HOST:-} ]]; then
                [[ $ORIGIN_CA == *'BEGIN CERTIFICATE'* ]] || fail "the origin's CA parameter has no PEM certificate"
                printf '%s\n' "$ORIGIN_CA" >origin-ca.pem
                {
                  parameter host "$ORIGIN_HOST"
                  parameter port "$ORIGIN_PORT"
                  parameter dbname "$ORIGIN_DATABASE"
                  parameter user "$ORIGIN_USER"
                  parameter password "$ORIGIN_PASSWORD"
                  echo "sslmode=verify-full sslrootcert=/etc/pinion/origin-ca.pem"
                } >origin.dsn
              fi

              chgrp 65532 /var/lib/pinion
              chmod 770 /var/lib/pinion
          LogConfiguration:
            LogDriver: awslogs
            Options:
              awslogs-group: !Ref Logs
              awslogs-region: !Ref AWS::Region
              awslogs-stream-prefix: node

        - Name: pinion
          Image: !Sub ${AWS::AccountId}.dkr.ecr.${AWS::Region}.${AWS::URLSuffix}/${Repository}:${ImageTag}
          Essential: true
          DependsOn: [{ ContainerName: init, Condition: SUCCESS }]
          User: "65532:65532"
          ReadonlyRootFilesystem: true
          LinuxParameters: { Capabilities: { Drop: [ALL] } }
          # Makes the limit visible to the node's memory health signal.
          Memory: !FindInMap [Sizes, !Ref NodeSize, MemoryMiB]
          Ulimits: [{ Name: nofile, SoftLimit: 65535, HardLimit: 65535 }]
          MountPoints:
            - { SourceVolume: config, ContainerPath: /etc/pinion, ReadOnly: true }
            - { SourceVolume: data, ContainerPath: /var/lib/pinion }
          PortMappings: [{ ContainerPort: 6379 }, { ContainerPort: 9121 }, { ContainerPort: 16379 }]
          Environment:
            - { Name: PINION_CONFIG, Value: /etc/pinion/pinion.toml }
            - { Name: PINION_REQUIREPASS_FILE, Value: /etc/pinion/password }
            - { Name: PINION_AVAILABILITY_ZONE_FILE, Value: /etc/pinion/zone }
            - { Name: PINION_DIR, Value: /var/lib/pinion }
            - { Name: PINION_MEMCACHED_PORT, Value: "0" }
            - { Name: PINION_METRICS_BIND, Value: "0.0.0.0:9121" }
            - { Name: PINION_LOG_FORMAT, Value: json }
            - { Name: PINION_MAXMEMORY, Value: !FindInMap [Sizes, !Ref NodeSize, Maxmemory] }
            - { Name: PINION_THREADS, Value: !FindInMap [Sizes, !Ref NodeSize, Threads] }
            # Fargate blocks io_uring.
            - { Name: PINION_RUNTIME, Value: epoll }
            # Autoscaling would count polling as load.
            - { Name: PINION_SPIN_US, Value: "0" }
            - { Name: PINION_CLUSTER_SEEDS, Value: !Sub "${Seeds.Name}.${AWS::StackName}.internal" }
            - { Name: PINION_CLUSTER_REPLICAS, Value: !Ref Replicas }
            # The load balancer sends a connection to any node.
            - { Name: PINION_CLUSTER_PROXY, Value: "yes" }
            # Clients keep using the other shards while one is lost.
            - { Name: PINION_CLUSTER_REQUIRE_FULL_COVERAGE, Value: "no" }
            - { Name: PINION_CLUSTER_AUTO_REBALANCE, Value: "yes" }
            # The rest of the shutdown can take 20 s, and all of it must end before StopTimeout.
            - { Name: PINION_CLUSTER_LEAVE_TIMEOUT, Value: "90" }
          # The most that Fargate allows.
          StopTimeout: 120
          # Asks /livez, not /readyz: a node must be in DNS before the cluster can form.
          HealthCheck:
            Command: [CMD, pinion, --health-check]
            Timeout: 5
            Interval: 10
            Retries: 6
            StartPeriod: 60
          LogConfiguration:
            LogDriver: awslogs
            Options:
              awslogs-group: !Ref Logs
              awslogs-region: !Ref AWS::Region
              awslogs-stream-prefix: node
              mode: non-blocking

  Service:
    Type: AWS::ECS::Service
    # The rules must also outlast the tasks when the stack is deleted.
    DependsOn:
      [Listener, RequestsFromBalancer, HealthChecksFromBalancer, DataFromNodes, DataToNodes, BusFromNodes, BusToNodes]
    Properties:
      ServiceName: nodes
      Cluster: !Ref Cluster
      TaskDefinition: !Ref Task
      LaunchType: FARGATE
      PlatformVersion: 1.4.0
      DesiredCount: !If [KeepsNodeCount, !Ref AWS::NoValue, !Ref DesiredNodes]
      AvailabilityZoneRebalancing: ENABLED
      DeploymentConfiguration:
        # ECS rounds down, so 120% is one extra task with 5 to 9 nodes, and two with 10 to 12.
        MinimumHealthyPercent: 100
        MaximumPercent: 120
        DeploymentCircuitBreaker: { Enable: true, Rollback: true }
      # Covers forming the cluster, and a new replica's full sync.
      HealthCheckGracePeriodSeconds: 900
      NetworkConfiguration:
        AwsvpcConfiguration:
          AssignPublicIp: DISABLED
          Subnets: [!Ref SubnetA, !Ref SubnetB, !Ref SubnetC]
          SecurityGroups: [!Ref NodeGroup]
      ServiceRegistries: [{ RegistryArn: !GetAtt Seeds.Arn }]
      LoadBalancers: [{ TargetGroupArn: !Ref Targets, ContainerName: pinion, ContainerPort: 6379 }]
      PropagateTags: SERVICE

  # Autoscaling follows CPU use, because a cache's memory is always full.

  NodeCount:
    Type: AWS::ApplicationAutoScaling::ScalableTarget
    Properties:
      ServiceNamespace: ecs
      ScalableDimension: ecs:service:DesiredCount
      ResourceId: !Sub service/${Cluster}/${Service.Name}
      MinCapacity: !Ref MinNodes
      MaxCapacity: !Ref MaxNodes

  ScaleOut:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Properties:
      PolicyName: scale-out
      PolicyType: TargetTrackingScaling
      ScalingTargetId: !Ref NodeCount
      TargetTrackingScalingPolicyConfiguration:
        PredefinedMetricSpecification: { PredefinedMetricType: ECSServiceAverageCPUUtilization }
        TargetValue: !Ref ScaleOutCpuPercent
        ScaleOutCooldown: 300
        # Target tracking can stop many tasks at once, whose data might not migrate within StopTimeout.
        DisableScaleIn: true

  ScaleIn:
    Type: AWS::ApplicationAutoScaling::ScalingPolicy
    Properties:
      PolicyName: scale-in
      PolicyType: StepScaling
      ScalingTargetId: !Ref NodeCount
      StepScalingPolicyConfiguration:
        AdjustmentType: ChangeInCapacity
        MetricAggregationType: Average
        StepAdjustments: [{ MetricIntervalUpperBound: 0, ScalingAdjustment: -1 }]
        # Covers the node's departure, cluster-shrink-delay (300 s), and the merge of shards that follows.
        Cooldown: 900

  ScaleInTrigger:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Removes one node. It is normal for this alarm to be active in an idle cluster.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Dimensions: [{ Name: ClusterName, Value: !Ref Cluster }, { Name: ServiceName, Value: !GetAtt Service.Name }]
      Statistic: Average
      Period: 60
      EvaluationPeriods: 15
      ComparisonOperator: LessThanThreshold
      Threshold: !Ref ScaleInCpuPercent
      AlarmActions: [!Ref ScaleIn]

  # Monitoring

  ErrorCount:
    Type: AWS::Logs::MetricFilter
    Properties:
      LogGroupName: !Ref Logs
      FilterPattern: '{ $.level = "ERROR" }'
      MetricTransformations:
        - { MetricNamespace: !Sub "Pinion/${AWS::StackName}", MetricName: Errors, MetricValue: "1", DefaultValue: 0 }

  TooFewNodesAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: Fewer than MinNodes nodes have been ready for five minutes.
      Namespace: AWS/NetworkELB
      MetricName: HealthyHostCount
      Dimensions:
        - { Name: LoadBalancer, Value: !GetAtt Balancer.LoadBalancerFullName }
        - { Name: TargetGroup, Value: !GetAtt Targets.TargetGroupFullName }
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 5
      ComparisonOperator: LessThanThreshold
      Threshold: !Ref MinNodes
      TreatMissingData: breaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]
      OKActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]

  CpuAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A node has been short of CPU for 15 minutes. Look for hot keys, or raise NodeSize.
      Namespace: AWS/ECS
      MetricName: CPUUtilization
      Dimensions: [{ Name: ClusterName, Value: !Ref Cluster }, { Name: ServiceName, Value: !GetAtt Service.Name }]
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 15
      ComparisonOperator: GreaterThanThreshold
      Threshold: 85
      TreatMissingData: notBreaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]
      OKActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]

  MemoryAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A node uses much more memory than maxmemory, and may be killed.
      Namespace: AWS/ECS
      MetricName: MemoryUtilization
      Dimensions: [{ Name: ClusterName, Value: !Ref Cluster }, { Name: ServiceName, Value: !GetAtt Service.Name }]
      Statistic: Maximum
      Period: 60
      EvaluationPeriods: 3
      ComparisonOperator: GreaterThanThreshold
      Threshold: 90
      TreatMissingData: notBreaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]
      OKActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]

  ErrorAlarm:
    Type: AWS::CloudWatch::Alarm
    Properties:
      AlarmDescription: A node has logged an error, such as slots that no node serves.
      Namespace: !Sub Pinion/${AWS::StackName}
      MetricName: Errors
      Statistic: Sum
      Period: 60
      EvaluationPeriods: 1
      ComparisonOperator: GreaterThanThreshold
      Threshold: 0
      TreatMissingData: notBreaching
      AlarmActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]
      OKActions: !If [HasAlarmTopic, [!Ref AlarmTopicArn], !Ref AWS::NoValue]

  Dashboard:
    Type: AWS::CloudWatch::Dashboard
    Properties:
      DashboardName: !Sub ${AWS::StackName}-${AWS::Region}
      DashboardBody: !Sub |
        {"widgets": [
          {"type": "metric", "width": 12, "height": 6, "properties": {
            "title": "Nodes", "region": "${AWS::Region}", "period": 60, "stat": "Maximum", "metrics": [
              ["ECS/ContainerInsights", "DesiredTaskCount", "ClusterName", "${Cluster}",
               "ServiceName", "${Service.Name}"],
              ["AWS/NetworkELB", "HealthyHostCount", "LoadBalancer", "${Balancer.LoadBalancerFullName}",
               "TargetGroup", "${Targets.TargetGroupFullName}"],
              [".", "UnHealthyHostCount", ".", ".", ".", "."]]}},
          {"type": "metric", "width": 12, "height": 6, "properties": {
            "title": "CPU and memory (%)", "region": "${AWS::Region}", "period": 60, "stat": "Maximum", "metrics": [
              ["AWS/ECS", "CPUUtilization", "ClusterName", "${Cluster}", "ServiceName", "${Service.Name}",
               {"stat": "Average", "label": "Mean CPU"}],
              [".", ".", ".", ".", ".", ".", {"label": "Highest CPU"}],
              [".", "MemoryUtilization", ".", ".", ".", ".", {"label": "Highest memory"}]]}},
          {"type": "log", "width": 24, "height": 8, "properties": {
            "title": "Warnings and errors", "region": "${AWS::Region}", "view": "table",
            "query": "SOURCE '${Logs}' | filter level in ['WARN', 'ERROR'] | sort @timestamp desc | limit 50"}}
        ]}

Outputs:
  Endpoint:
    Description: The host name for clients. The port is 6379.
    Value: !GetAtt Balancer.DNSName
  NodesName:
    Description: A name that resolves to up to eight running nodes, whether they are ready or not.
    Value: !Sub ${Seeds.Name}.${AWS::StackName}.internal
  NodeSecurityGroupId:
    Description: The nodes' security group, for the rules of VPC endpoints.
    Value: !Ref NodeGroup
  LogGroup:
    Description: The log group of all nodes.
    Value: !Ref Logs
