name: Deploy with Temps
description: Installs the command line of Temps and deploys a directory
inputs:
  packages:
    description: Where the packages of Temps are, such as https://example.com/temps
    required: true
  endpoints:
    description: Nodes of the cluster, such as n1.example.com:7400,n2.example.com:7400
    required: true
  token:
    description: A token with the role deployer
    required: true
  project:
    description: The project
    required: true
  directory:
    description: The directory to deploy
    default: .
  environment:
    description: The environment
    default: production
runs:
  using: composite
  steps:
    - shell: sh
      run: |
        command -v temps || curl -fsSL "$PACKAGES/install.sh" | sh -s -- --client --prefix "$HOME/.local" "$PACKAGES"
        PATH=$HOME/.local/bin:$PATH temps deploy "$PROJECT" "./$DIRECTORY" -e "$ENVIRONMENT" -y
      env:
        PACKAGES: ${{ inputs.packages }}
        PROJECT: ${{ inputs.project }}
        DIRECTORY: ${{ inputs.directory }}
        ENVIRONMENT: ${{ inputs.environment }}
        TEMPS_ENDPOINTS: ${{ inputs.endpoints }}
        TEMPS_TOKEN: ${{ inputs.token }}
